package host

import (
	"time"

	"weft/host/internal/nft"
)

// answerARPSysctl makes the bridge answer the containers' ARP requests. The kernel uses the greater of this value and
// the one for "all", which hardening profiles set to 2. That would ignore every container, because none is in the
// subnet of BridgeAddr. With 3, the kernel also answers for the host's other addresses, which dropOtherARP prevents.
const answerARPSysctl = "ipv4/conf/LINK/arp_ignore 3"

// restoreARPInterval is short enough to lose no packet: a container sends three ARP requests, a second apart.
const restoreARPInterval = time.Second

// restoreARP sets answerARPSysctl again if another program has overwritten it, which causes no netlink event. udev does
// that to a new bridge, just after Apply, if sysctl.d has a pattern such as net.ipv4.conf.*.arp_ignore.
func (h *Host) restoreARP() {
	h.mu.Lock()
	defer h.mu.Unlock()

	// The rule of dropOtherARP may be missing unless the kernel is known to match the last Apply.
	if h.cache.config == nil {
		return
	}

	if err := h.sysctls.set(Bridge, answerARPSysctl); err != nil {
		// The next Apply retries, and reports the error.
		h.cache.config = nil
	}
}

// dropOtherARP returns the rule that keeps the host from answering ARP for any address but those of the bridge.
func (c *Config) dropOtherARP() nft.Rule {
	matches := []nft.Match{fromContainerPort, nft.ARPRequest(), nft.ARPTargetIsNot(BridgeAddr)}
	for _, a := range c.Node.addrs() {
		matches = append(matches, nft.ARPTargetIsNot(a.prefix.Addr()))
	}
	return nft.NewRule("ARP for another address", append(matches, nft.Drop)...)
}
