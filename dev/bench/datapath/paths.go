package main

import "fmt"

// path is a data path between two containers.
type path struct {
	name    string
	connect func(*pair) error
}

// crossHost lists the paths between two hosts, in the order in which they are printed.
var crossHost = []path{
	{"veth", routed},
	{"wireguard-go", wireguardGo},
	{"weft", weft},
	{"nebula", nebula("chachapoly")},
	{"nebula-aes", nebula("aes")},
	{"openvpn", openvpn},
	{"tinc", tinc},
	{"vxlan", vxlan},
}

// routed is the baseline: the hosts route without encryption.
func routed(p *pair) error {
	if err := p.plug(); err != nil {
		return err
	}
	return p.both(`ip route add $peersubnet via $peer`)
}

// wireguardGo runs unmodified upstream wireguard-go.
func wireguardGo(p *pair) error {
	if err := p.plug(); err != nil {
		return err
	}
	if err := p.start(p.bin+"/wireguard-go", "-f", "wg0"); err != nil {
		return err
	}

	var public [2]string
	for i := range p.hosts {
		var err error
		if public[i], err = p.sh(i, `umask 077; wg genkey >/run/key; wg pubkey </run/key`); err != nil {
			return err
		}
	}

	for i := range p.hosts {
		_, err := p.sh(i, `
			until wg show wg0 >/dev/null 2>&1; do sleep 0.1; done
			wg set wg0 listen-port 51820 private-key /run/key peer `+public[1-i]+` \
				allowed-ips $peersubnet endpoint $peer:51820
			ip link set wg0 up
			ip route add $peersubnet dev wg0`)
		if err != nil {
			return err
		}
	}
	return nil
}

// weft uses its userspace device, even if the kernel has WireGuard.
func weft(p *pair) error {
	program := p.bin + "/weft"
	launch := program + ` launch --datapath userspace --no-port-mapping`
	token, err := p.sh(0, launch+` >&2; `+program+` token`)
	if err != nil {
		return err
	}

	if err := p.hosts[1].WriteFile("/run/token", []byte(token), 0o600); err != nil {
		return err
	}
	if _, err := p.sh(1, launch+` --token-file /run/token $peer; `+program+` prime`); err != nil {
		return err
	}

	for i, h := range p.hosts {
		if p.addrs[i], err = p.sh(i, program+` attach netns:`+p.containers[i].netns); err != nil {
			return err
		}

		text, err := h.ReadFile("/run/weft/device.pid")
		if err != nil {
			return err
		}
		var pid int
		if _, err := fmt.Sscan(string(text), &pid); err != nil {
			return err
		}
		p.devices = append(p.devices, pid)
	}
	return nil
}
