package main

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"syscall"

	"weft/internal/netlab"
)

// site is two hosts that are connected by weft or by hand. The first has two containers, and the second one.
type site struct {
	name       string
	hosts      [2]*netlab.Host
	containers [3]end
	others     [2]end // on a bridge of the first host that is not the mesh's
	routers    []int  // process IDs
	fastPath   bool   // weft's fast path is active
}

// hostOf has the host of each container.
var hostOf = [3]int{0, 0, 1}

// end is a network namespace and its address.
type end struct {
	do   func(func() error) error
	addr netip.Addr
}

// place selects a client and a server in a site.
type place struct {
	name string
	ends func(*site) (client, server end)
}

const (
	betweenHosts = "between hosts"
	onOneHost    = "on one host"
)

var places = []place{
	{betweenHosts, func(s *site) (end, end) { return s.containers[0], s.containers[2] }},
	{onOneHost, func(s *site) (end, end) { return s.containers[0], s.containers[1] }},
	{"outside the mesh", func(s *site) (end, end) {
		return end{s.hosts[0].Do, s.hosts[0].Addr()}, end{s.hosts[1].Do, s.hosts[1].Addr()}
	}},
	{"on another bridge", func(s *site) (end, end) { return s.others[0], s.others[1] }},
	{"to a published port", func(s *site) (end, end) {
		return end{s.hosts[1].Do, s.hosts[1].Addr()}, end{s.others[1].do, s.hosts[0].Addr()}
	}},
}

// dockerRules stand for Docker's, which make every container host track connections.
const dockerRules = `nft 'table ip docker {
	chain nat { type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 masquerade; }
	chain filter { type filter hook forward priority 0; ct state established,related accept; }
}'`

// otherBridge connects two containers as Docker does, and publishes the port of the second.
const otherBridge = `
	echo 1 >/proc/sys/net/ipv4/ip_forward
	ip link add docker0 up type bridge
	ip addr add 172.17.0.1/16 dev docker0
	for i in 2 3; do
		ip link add veth$i master docker0 up type veth peer name eth0 netns d$i
		ip -n d$i addr add 172.17.0.$i/16 dev eth0
		ip -n d$i link set eth0 up
		ip -n d$i route add default via 172.17.0.1
	done
	nft 'table ip docker {
		chain ports {
			type nat hook prerouting priority -100
			iifname eth0 tcp dport 7000 dnat to 172.17.0.3
		}
	}'`

// newSite creates the hosts and the containers, without connecting them.
func newSite(lab *netlab.Lab, name string) (s *site, err error) {
	s = &site{name: name}
	for i := range s.hosts {
		if s.hosts[i], err = lab.Host(fmt.Sprintf("%s-%d", name, i+1), netlab.HostOptions{}); err != nil {
			return nil, err
		}
	}

	for i, host := range hostOf {
		w, err := s.hosts[host].Workload(fmt.Sprint("c", i))
		if err != nil {
			return nil, err
		}
		s.containers[i].do = w.Do
	}

	for i := range s.others {
		w, err := s.hosts[0].Workload(fmt.Sprint("d", 2+i))
		if err != nil {
			return nil, err
		}
		s.others[i] = end{w.Do, netip.AddrFrom4([4]byte{172, 17, 0, byte(2 + i)})}
	}
	if _, err := s.sh(0, otherBridge); err != nil {
		return nil, err
	}
	return s, s.onBoth(dockerRules)
}

// sh runs a script on a host, and returns its output.
func (s *site) sh(host int, format string, args ...any) (string, error) {
	out, _, err := s.hosts[host].Run("sh", "-ec", realIP+fmt.Sprintf(format, args...))
	return strings.TrimSpace(out), err
}

// realIP keeps busybox's shell from preferring its own ip.
const realIP = "ip() { /usr/local/bin/ip \"$@\"; }\n"

func (s *site) onBoth(script string) error {
	_, first := s.sh(0, "%s", script)
	_, second := s.sh(1, "%s", script)
	return errors.Join(first, second)
}

// connectByHand builds the baseline, which has no isolation: a bridge on each host, and WireGuard between them.
func (s *site) connectByHand() (err error) {
	var keys [2]string
	for i := range s.hosts {
		if keys[i], err = s.sh(i, "umask 077; wg genkey >/run/key; wg pubkey </run/key"); err != nil {
			return err
		}
	}

	for i := range s.hosts {
		_, err := s.sh(i, `
			echo 1 >/proc/sys/net/ipv4/ip_forward
			ip link add br0 up type bridge
			ip addr add 10.99.%[1]d.1/24 dev br0
			ip link add wg0 up type wireguard
			wg set wg0 listen-port 51820 private-key /run/key
			wg set wg0 peer %[3]s endpoint %[4]v:51820 allowed-ips 10.99.%[2]d.0/24
			ip route add 10.99.%[2]d.0/24 dev wg0`, i, 1-i, keys[1-i], s.hosts[1-i].Addr())
		if err != nil {
			return err
		}
	}

	for i, host := range hostOf {
		s.containers[i].addr = netip.AddrFrom4([4]byte{10, 99, byte(host), byte(2 + i)})
		_, err := s.sh(host, `
			ip link add v%[1]d mtu 1420 master br0 up type veth peer name eth0 mtu 1420 netns c%[1]d
			ip -n c%[1]d addr add %[3]v/24 dev eth0
			ip -n c%[1]d link set eth0 up
			ip -n c%[1]d route add default via 10.99.%[2]d.1`, i, host, s.containers[i].addr)
		if err != nil {
			return err
		}
	}
	return nil
}

// connectByWeft launches a build with additional flags, attaches the containers, and pauses the routers.
func (s *site) connectByWeft(program, flags string) error {
	launch := "unset GODEBUG GOGC; " + program + " launch --datapath kernel --no-port-mapping " + flags
	token, err := s.sh(0, "%s >&2; %s token", launch, program)
	if err != nil {
		return err
	}
	if err := s.hosts[1].WriteFile("/run/token", []byte(token), 0o600); err != nil {
		return err
	}
	if _, err := s.sh(1, "%s --token-file /run/token %v; %s prime", launch, s.hosts[0].Addr(), program); err != nil {
		return err
	}

	for i, host := range hostOf {
		out, err := s.sh(host, "%s attach netns:/run/netns/c%d", program, i)
		if err != nil {
			return err
		}
		if s.containers[i].addr, err = netip.ParseAddr(out); err != nil {
			return err
		}
	}

	for _, h := range s.hosts {
		text, err := h.ReadFile("/run/weft/weft.lock")
		if err != nil {
			return err
		}
		var pid int
		if _, err := fmt.Sscan(string(text), &pid); err != nil {
			return fmt.Errorf("read the router's process ID: %w", err)
		}
		s.routers = append(s.routers, pid)
	}

	// Wait for the tunnel, and then for the routers to finish setting it up.
	status, err := s.sh(0, `ip netns exec c0 ping -c 1 -w 30 %v >&2; sleep 5; %s status | grep FastPath`,
		s.containers[2].addr, program)
	if err != nil {
		return err
	}
	fmt.Printf("%s: %s\n", s.name, status)
	s.fastPath = strings.HasSuffix(status, " active")

	return s.signalRouters(syscall.SIGSTOP)
}

// signalRouters sends a signal to both routers. Traffic does not need them.
func (s *site) signalRouters(signal syscall.Signal) error {
	var errs []error
	for _, pid := range s.routers {
		errs = append(errs, syscall.Kill(pid, signal))
	}
	return errors.Join(errs...)
}
