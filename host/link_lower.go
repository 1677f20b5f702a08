package host

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
)

// FailClosed makes a host without a firewall carry no mesh traffic. It sets the bridge and the tunnel interface down,
// and disables forwarding on them and on the interfaces where Apply has enabled it for exported routes. Containers keep
// their interfaces and addresses, and the next Apply whose rules the kernel accepts undoes all of it.
//
// FailClosed does not use nftables, needs no earlier Apply, and is idempotent.
func (h *Host) FailClosed() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lowerLocked()
}

func (h *Host) lowerLocked() error {
	defer h.fastPath.flush()
	h.cache.config = nil

	names := []string{Bridge, Tunnel}
	if _, err := findBridge(); errors.Is(err, errBridgeName) {
		names = []string{Tunnel}
	}

	var errs []error
	for _, name := range names {
		errs = append(errs, setDown(name))
		errs = append(errs, ignoreGone(h.sysctls.set(name, "ipv4/conf/LINK/forwarding 0")))
	}
	return errors.Join(append(errs, h.forwarding.disableExcept(nil))...)
}

// setDown succeeds if the interface does not exist.
func setDown(name string) error {
	l, err := rtnl.FindLink(rtnl.Host, name)
	if l == nil || err != nil || l.Attrs().Flags&net.FlagUp == 0 {
		return err
	}
	if err := netlink.LinkSetDown(l); err != nil {
		return ignoreGone(fmt.Errorf("set %s down: %w", name, err))
	}
	return nil
}
