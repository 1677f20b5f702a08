package names

import (
	"net/netip"
	"time"

	"weft/dns"
	"weft/router/payload"
)

// This file tells the DNS table which names a network has although they are not served, so that another Compose
// project does not answer for them meanwhile.

const (
	// absentLinger is how long a network keeps a name after its last record. Between a container's removal and the
	// start of its replacement, neither is announced, and that is just when its clients reconnect.
	absentLinger = time.Minute
	// absentInterval is how often the absent names are renewed and expired.
	absentInterval = 20 * time.Second
)

// rememberName adds the name of a stopped container's record or of an address record to z.absent. It ignores other
// records, and addresses in the default subnet, which all projects share.
func (z *zone) rememberName(h *zoneHost, k payload.NameKey) {
	addr := netip.PrefixFrom(k.Addr, int(h.prefixLens[containerAddr{k.Container, k.Addr}]))
	if k.IsStopped() {
		addr, _ = k.AddrInSubnet() // validated by ParseName
	}
	if addr.Bits() <= 0 {
		return
	}

	// Oplogs accept invalid names.
	if fqdn, err := dns.ParsePattern(k.Name, z.domain); err == nil {
		z.absent.Add(fqdn, addr)
	}
}

// rememberUnserved remembers the names of a host's stopped containers, and its names that are excluded from the table.
// The latter matter because a rebooted host refuses the subnets of a peer that is off.
func (z *zone) rememberUnserved(h *zoneHost) {
	if h.excludesAll() {
		return
	}
	for k := range h.records {
		if k.IsStopped() || h.excludes(k) {
			z.rememberName(h, k)
		}
	}
}

// expireAbsentLocked forgets the names that no host has announced for absentLinger.
func (z *zone) expireAbsentLocked() {
	if time.Since(z.absentExpiredAt) < absentInterval {
		return
	}

	z.absentExpiredAt = time.Now()
	for _, h := range z.hosts {
		z.rememberUnserved(h)
	}
	z.absent.Expire(absentLinger)
}
