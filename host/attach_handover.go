package host

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// offeredPrefix begins the name of a container's interface while it is still on the host.
const offeredPrefix = "vwp"

// offeredName returns a name that no earlier offer had. Docker keeps an interface on the sandbox's list if it cannot
// take it back, and finds it there by this name. Docker 28.0 to 29.6 panic if they find it a second time.
func offeredName() string {
	return (offeredPrefix + strings.ToLower(rand.Text()))[:unix.IFNAMSIZ-1]
}

// CreateVeth creates the container's veth pair with both ends on the host, and returns the name of the end
// that Docker is to move into the container and configure with addr. Docker counts traffic only on
// interfaces that it has moved itself. Attach connects the pair afterwards.
//
// CreateVeth returns "" if the container has its interface already, if it has a route that would make Docker reject
// addr, or if the kernel has refused its firewall rules, so that it must stay disconnected. Attach then does all the
// work.
func (h *Host) CreateVeth(p InterfaceConfig, addr netip.Prefix) (name string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.Refusal().Blocks(p.Key) {
		return "", nil
	}

	ns, err := netns.Open(p.NetNS)
	if err != nil {
		return "", err
	}
	defer ns.Close()

	// A container that joins a second weft network already has its interface.
	if _, inner, err := findPair(ns, p.Key); inner != nil || err != nil {
		return "", err
	}
	if err := checkAttachable(ns, p); err != nil {
		return "", err
	}

	// Docker refuses to configure an address that overlaps one of the container's routes, other than a default route.
	routes, err := rtnl.ListRoutes(ns.NL, netlink.FAMILY_V4)
	if err != nil {
		return "", fmt.Errorf("list routes in %s: %w", p.NetNS, err)
	}
	overlaps := func(r netlink.Route) bool {
		return rtnl.PrefixOf(r.Dst).Bits() > 0 && rtnl.PrefixOf(r.Dst).Overlaps(addr)
	}
	if slices.ContainsFunc(routes, overlaps) {
		return "", nil
	}

	// The new pair replaces any earlier one, so forget that. The end that is offered to Docker gets a random name, and
	// with no namespace (nil), it stays on the host.
	veth := VethName(p.Key)
	delete(h.cache.ports, veth)
	name = offeredName()
	if err := addPair(p, name, nil); err != nil {
		return "", err
	}

	// Add the host's end to the bridge, and bring it up. If that fails, delete the pair, because Docker never learns of
	// it.
	outer, err := netlink.LinkByName(veth)
	if err == nil {
		err = h.prepareOffered(outer, p)
	}
	if err != nil {
		return "", errors.Join(err, deleteLink(veth))
	}
	return name, nil
}

// prepareOffered brings the host's end up, because Docker waits for a carrier. It joins the bridge now
// so that a full bridge fails the container's start; the firewall drops its frames until it is in
// Config.Containers.
func (h *Host) prepareOffered(outer netlink.Link, p InterfaceConfig) error {
	bridge, err := netlink.LinkByName(Bridge)
	if err != nil {
		return fmt.Errorf("look up bridge %s: %w", Bridge, err)
	}
	if err := h.sysctls.set(outer.Attrs().Name, "ipv6/conf/LINK/disable_ipv6 1"); err != nil {
		return err
	}
	return addToBridge(outer, bridge, p.mac())
}

// renameInner gives an interface that Docker has moved into the sandbox the name that p asks for. Docker versions that
// ignore the driver's choice generate a name, and keep looking the interface up by that name, so it stays as an
// alternative name.
func renameInner(ns *netns.Sandbox, inner netlink.Link, p InterfaceConfig) (netlink.Link, error) {
	dockerName := inner.Attrs().Name
	if dockerName == p.innerName() {
		return inner, nil
	}

	// Older kernels rename only an interface that is down. configureContainer brings it up again.
	err := ns.NL.LinkSetDown(inner)
	if err == nil {
		err = ns.NL.LinkSetName(inner, p.innerName())
	}
	if err == nil {
		err = ns.NL.LinkAddAltName(inner, dockerName)
	}
	if err != nil {
		return nil, fmt.Errorf("rename interface %s to %s: %w", dockerName, p.innerName(), err)
	}
	return ns.NL.LinkByIndex(inner.Attrs().Index)
}

// AttachDisconnected gives a container its interface, addresses and routes without connecting it, like a NIC whose
// cable is unplugged. Attached and ContainerAddrs do not count its addresses until Attach connects it.
// The container must not be connected already.
func (h *Host) AttachDisconnected(p InterfaceConfig) error {
	if err := validateAddrs(p.Addrs); err != nil {
		return err
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	ns, err := netns.Open(p.NetNS)
	if err != nil {
		return err
	}
	defer ns.Close()
	return h.attachDisconnectedLocked(ns, p)
}

func (h *Host) attachDisconnectedLocked(ns *netns.Sandbox, p InterfaceConfig) error {
	_, inner, err := h.ensurePair(ns, p)
	if err != nil {
		return err
	}
	// CreateVeth may have brought the interface up.
	if err := setDown(VethName(p.Key)); err != nil {
		return err
	}
	return configureContainer(ns, inner, p)
}
