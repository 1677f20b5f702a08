package main

import "fmt"

// The tunnels of this file get larger socket buffers than they ask for by themselves. WireGuard's have
// such anyway, and without them a stream loses packets on a busy host.

// vxlan is what many container networks use between hosts: the kernel encapsulates packets, unencrypted.
func vxlan(p *pair) error {
	if err := p.plug(); err != nil {
		return err
	}

	for i := range p.hosts {
		_, err := p.sh(i, fmt.Sprintf(`
			ip link add vx0 type vxlan id 1 dstport 4789 remote $peer dev eth0
			ip addr add 10.98.0.%d/24 dev vx0
			ip link set vx0 up
			ip route add $peersubnet via 10.98.0.%d`, i+1, 2-i))
		if err != nil {
			return err
		}
	}
	return nil
}

// nebula runs with the cipher chachapoly, which is WireGuard's, or aes, its default. It enables the TUN and UDP
// offloads of release 1.12, which are off by default.
func nebula(cipher string) func(*pair) error {
	return func(p *pair) error {
		if err := p.plug(); err != nil {
			return err
		}

		ca, err := p.sh(0,
			`cd /run; `+p.bin+`/nebula-cert ca -name benchdata -out-crt ca.crt -out-key ca.key; cat ca.crt`)
		if err != nil {
			return err
		}

		for i, host := range p.hosts {
			// Both certificates are made where the authority's key is.
			cert, err := p.sh(
				0,
				fmt.Sprintf(
					`cd /run; %s/nebula-cert sign -ca-crt ca.crt -ca-key ca.key -name host%d \
				-networks 10.98.0.%[2]d/24 -unsafe-networks %[3]s -out-crt %[2]d.crt -out-key %[2]d.key
				cat %[2]d.crt`,
					p.bin,
					i+1,
					subnet(i),
				),
			)
			if err != nil {
				return err
			}
			key, err := p.sh(0, fmt.Sprintf(`cat /run/%d.key`, i+1))
			if err != nil {
				return err
			}

			config := fmt.Sprintf(`
pki: {ca: /run/nebula.ca, cert: /run/nebula.crt, key: /run/nebula.key}
static_host_map: {10.98.0.%d: ["%v:4242"]}
lighthouse: {am_lighthouse: false}
listen: {host: 0.0.0.0, port: 4242, read_buffer: 4194304, write_buffer: 4194304, udp_offloads: true}
cipher: %s
tun:
  dev: nebula0
  mtu: 1420
  use_offloads: true
  unsafe_routes: [{route: %s, via: 10.98.0.%[1]d}]
firewall:
  outbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
  inbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
`, 2-i, p.hosts[1-i].Addr(), cipher, subnet(1-i))
			for name, text := range map[string]string{"ca": ca, "crt": cert, "key": key, "yml": config} {
				if err := host.WriteFile("/run/nebula."+name, []byte(text+"\n"), 0o600); err != nil {
					return err
				}
			}
		}

		return p.start(p.bin+"/nebula", "-config", "/run/nebula.yml")
	}
}

// openvpn runs between two hosts that know each other's certificate, with WireGuard's cipher.
func openvpn(p *pair) error {
	if err := p.plug(); err != nil {
		return err
	}

	var fingerprints [2]string
	for i := range p.hosts {
		var err error
		fingerprints[i], err = p.sh(
			i,
			`cd /run; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes \
			-subj /CN=benchdata -days 2 -keyout key.pem -out cert.pem 2>/dev/null
			openssl x509 -in cert.pem -noout -fingerprint -sha256 | cut -d= -f2`,
		)
		if err != nil {
			return err
		}
	}

	for i, host := range p.hosts {
		role := []string{"tls-server", "tls-client"}[i]
		config := fmt.Sprintf(`
dev tun0
dev-type tun
proto udp
port 1194
remote %v
ifconfig 10.98.0.%d 10.98.0.%d
route %s 255.255.255.0
tun-mtu 1420
rcvbuf 4194304
sndbuf 4194304
%s
dh none
cert /run/cert.pem
key /run/key.pem
peer-fingerprint %s
data-ciphers CHACHA20-POLY1305
keepalive 10 60
`, p.hosts[1-i].Addr(), i+1, 2-i, subnet(1 - i)[:len("10.99.1.0")], role, fingerprints[1-i])
		if err := host.WriteFile("/run/openvpn.conf", []byte(config), 0o600); err != nil {
			return err
		}
	}

	return p.start("openvpn", "--config", "/run/openvpn.conf")
}

// tinc runs as it comes: 1.0 has no cipher of WireGuard's kind.
func tinc(p *pair) error {
	if err := p.plug(); err != nil {
		return err
	}

	var public [2]string
	for i := range p.hosts {
		var err error
		public[i], err = p.sh(i, fmt.Sprintf(`mkdir -p /run/tinc/hosts; cd /run/tinc
			printf 'Name = host%d\nConnectTo = host%d\nInterface = tinc0\n' >tinc.conf
			printf 'UDPRcvBuf = 4194304\nUDPSndBuf = 4194304\n' >>tinc.conf
			printf '#!/bin/sh\nip link set tinc0 up\nip route add %%s dev tinc0\n' $peersubnet >tinc-up
			chmod +x tinc-up
			printf 'Subnet = %%s\nAddress = %%s\n' $subnet %v >hosts/host%[1]d
			tincd -c /run/tinc -K2048 </dev/null >/dev/null 2>&1; cat hosts/host%[1]d`, i+1, 2-i, p.hosts[i].Addr()))
		if err != nil {
			return err
		}
	}

	for i, h := range p.hosts {
		if err := h.WriteFile(fmt.Sprintf("/run/tinc/hosts/host%d", 2-i), []byte(public[1-i]+"\n"), 0o600); err != nil {
			return err
		}
	}

	return p.start("tincd", "-c", "/run/tinc", "-D", "--pidfile=/run/tinc.pid")
}
