package host

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// hairpins sets the hairpin mode of the bridge's ports, which lets a frame leave by the port on which it arrived. A
// container that reaches itself through NAT needs that: see Config.hairpinPorts. Host.mu guards it.
type hairpins struct {
	wantedPorts map[string]bool // ports that need hairpin mode; nil before the first Apply
}

// changeFrom updates the ports whose hairpin mode differs from that in have. Attach sets the mode of ports that do not
// exist yet.
func (h *hairpins) changeFrom(have map[string]bool, c Config) error {
	h.wantedPorts = c.hairpinPorts()

	var errs []error
	for name := range have {
		if !h.wantedPorts[name] {
			errs = append(errs, setHairpin(name, false))
		}
	}
	for name := range h.wantedPorts {
		if !have[name] {
			errs = append(errs, setHairpin(name, true))
		}
	}
	return errors.Join(errs...)
}

// set reads the hairpin modes of the containers' ports from the kernel, and makes them match c.
func (h *hairpins) set(c Config) error {
	if h.wantedPorts != nil && len(h.wantedPorts) == 0 && !c.mayTranslate() {
		return nil // no port had the mode, and none needs it now
	}

	// A dump of the family AF_BRIDGE lists all bridge ports with their settings, in one request.
	ports, err := rtnl.DumpLinks(nl.NewIfInfomsg(unix.AF_BRIDGE))
	if err != nil {
		return fmt.Errorf("list bridge ports: %w", err)
	}

	have := map[string]bool{}
	for _, l := range ports {
		if a := l.Attrs(); isVethName(a.Name) && a.Protinfo != nil && a.Protinfo.Hairpin {
			have[a.Name] = true
		}
	}
	return h.changeFrom(have, c)
}

// enableIfWanted enables hairpin mode on a port that has just been added to the bridge, if Apply has asked for it.
func (h *hairpins) enableIfWanted(name string) error {
	if !h.wantedPorts[name] {
		return nil
	}
	return setHairpin(name, true)
}

// setHairpin does nothing if the interface is missing or not yet a port of the bridge.
func setHairpin(name string, on bool) error {
	l, err := rtnl.FindLink(rtnl.Host, name)
	if l == nil || err != nil || l.Attrs().MasterIndex == 0 {
		return err
	}
	if err := netlink.LinkSetHairpin(l, on); err != nil {
		return ignoreGone(fmt.Errorf("set hairpin mode of %s: %w", name, err))
	}
	return nil
}
