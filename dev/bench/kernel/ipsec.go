package main

import (
	"fmt"
	"net/netip"
)

// This file builds by hand what `docker network create --driver overlay --opt encrypted` configures. It follows
// daemon/libnetwork/drivers/overlay of Docker 29, with the nftables backend.

// overlayScript creates the network's namespace, with a bridge and a VXLAN interface. The host marks outgoing VXLAN
// packets for encryption, and drops incoming ones that were not encrypted.
const overlayScript = `
	ip netns add overlay
	ip link add vxlan0 mtu 1424 type vxlan id 4097 dstport 4789 proxy l2miss l3miss
	ip link set vxlan0 netns overlay
	ip -n overlay link add br0 up type bridge
	ip -n overlay addr add 10.98.0.1/24 dev br0
	ip -n overlay link set vxlan0 master br0 up
	nft 'table ip overlay {
		set encrypted { typeof @th,96,24; elements = { 4097 }; }
		chain out {
			type route hook output priority mangle
			udp dport 4789 @th,96,24 @encrypted counter meta mark set 0xd0c4e3
		}
		chain in {
			type filter hook input priority raw
			meta secpath missing udp dport 4789 @th,96,24 @encrypted counter drop
		}
	}'`

// ipsecScript takes the local and the remote address. It selects ESP in transport mode, with AES-128-GCM and a tag of
// 64 bits. The key protects nothing, because the guest has no network.
const ipsecScript = `
	esp='proto esp spi 0x100 mode transport reqid 0xd0c4e3'
	key=0x000102030405060708090a0b0c0d0e0f10111213
	ip xfrm state add src %[1]v dst %[2]v $esp aead 'rfc4106(gcm(aes))' $key 64
	ip xfrm state add src %[2]v dst %[1]v $esp aead 'rfc4106(gcm(aes))' $key 64
	ip xfrm policy add src %[1]v dst %[2]v proto 17 dport 4789 dir out mark 0xd0c4e3 tmpl src %[1]v dst %[2]v $esp`

// connectByIPsec connects the containers as Swarm's encrypted overlay does.
func (s *site) connectByIPsec() error {
	// The guest has no udev to load this module, and would fall back to AES in software.
	if _, err := s.sh(0, "modprobe aesni-intel; grep -q rfc4106-gcm-aesni /proc/crypto"); err != nil {
		return err
	}

	for i, h := range s.hosts {
		if _, err := s.sh(i, overlayScript+ipsecScript, h.Addr(), s.hosts[1-i].Addr()); err != nil {
			return err
		}
	}

	for i, host := range hostOf {
		addr := netip.AddrFrom4([4]byte{10, 98, 0, byte(2 + i)})
		mac := fmt.Sprintf("02:42:0a:62:00:%02x", 2+i)
		s.containers[i].addr = addr
		_, err := s.sh(host, `
			ip -n overlay link add v%[1]d mtu 1424 master br0 up type veth peer name eth0 mtu 1424 netns c%[1]d
			ip -n c%[1]d addr add %[2]v/24 dev eth0
			ip -n c%[1]d link set eth0 address %[3]s up`, i, addr, mac)
		if err != nil {
			return err
		}

		_, err = s.sh(1-host, `
			ip -n overlay neigh add %[1]v lladdr %[2]s dev vxlan0 nud permanent
			bridge -n overlay fdb add %[2]s dev vxlan0 dst %[3]v self permanent`, addr, mac, s.hosts[host].Addr())
		if err != nil {
			return err
		}
	}

	_, err := s.sh(0, "ip netns exec c0 ping -c 1 -w 30 %v", s.containers[2].addr)
	return err
}
