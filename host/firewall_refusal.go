package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"weft/host/internal/rtnl"
	"weft/internal/prefixes"
)

// ErrRefused matches the errors that say what is affected while the kernel does not accept a filter table.
var ErrRefused = errors.New("the kernel has not accepted the firewall rules")

// invalidRulesError takes the place of ErrRefused in messages if the kernel was never asked.
type invalidRulesError struct{}

func (invalidRulesError) Error() string        { return "weft cannot build valid firewall rules" }
func (invalidRulesError) Is(target error) bool { return target == ErrRefused }

// Refusal describes the part of the last Config whose restrictions are not in the kernel. Apply and Attach connect
// nothing of that part. It is zero if there is none, and must not be modified.
type Refusal struct {
	Cause error // of the failed writes or validation
	// Stale means that a main table still has earlier rules, or none. No addition or restriction is in force then.
	// Otherwise only the Policy or some routes are affected.
	Stale bool
	// FailedClosed means that a main table has no rules, so that Apply has done what [Host.FailClosed] does.
	FailedClosed bool
	// Routes are the prefixes of the routes that are left out.
	Routes []netip.Prefix
	// Admitted is Config.Containers without the containers and addresses that the rules do not cover. It is valid only
	// if Cause is set.
	Admitted []Container

	invalidConfig bool     // the Config has failed validation
	policyStale   bool     // the tables of the Policy have earlier rules, or none
	withheldVeths []string // the veths of Config.Containers that are not in Admitted
}

// Refusal returns what the last Apply could not put in force. It does not block.
func (h *Host) Refusal() Refusal {
	if r := h.refusal.Load(); r != nil {
		return *r
	}
	return Refusal{}
}

// Reason says whether the kernel or weft itself has rejected the rules. It matches [ErrRefused].
func (r Refusal) Reason() error {
	if r.invalidConfig {
		return invalidRulesError{}
	}
	return ErrRefused
}

// Blocks reports whether the interface of the container with that key has to stay disconnected.
func (r Refusal) Blocks(key string) bool {
	if r.Cause == nil {
		return false
	}

	veth := VethName(key)
	// Earlier rules may grant a new container what they granted the last one with its name or address.
	if r.Stale {
		return !slices.ContainsFunc(r.Admitted, func(l Container) bool { return l.Veth == veth })
	}
	return slices.Contains(r.withheldVeths, veth)
}

// Undone returns the error for an addition that the caller has undone. outcome is a sentence such as "web was not
// attached". Cause must be set.
func (r Refusal) Undone(outcome string) error {
	return refusedError{fmt.Sprintf("%s, because %v", outcome, r.Reason()), r.Cause,
		"remove the cause, then try again"}
}

// Unenforced returns the error for a restriction or removal that stays stored. change names it, as in "the removal of
// web". Cause must be set.
func (r Refusal) Unenforced(change string) error {
	return refusedError{fmt.Sprintf("%s is stored but not enforced yet, because %v", change, r.Reason()), r.Cause,
		keepsRetrying}
}

const keepsRetrying = "remove the cause; weft keeps retrying"

// refusedError says what a Refusal affects.
type refusedError struct {
	text  string
	cause error
	hint  string
}

func (e refusedError) Error() string      { return e.text + ": " + e.cause.Error() }
func (e refusedError) Unwrap() error      { return e.cause }
func (refusedError) Is(target error) bool { return target == ErrRefused }

// Hint returns the suggested remedy.
func (e refusedError) Hint() string {
	return e.hint + ": see docs/troubleshooting.md#refused-firewall-rules"
}

// Status returns the HTTP status of an unavailable service.
func (refusedError) Status() int { return 503 }

// stillAdmitted returns the containers of local, and those of their addresses, that have been admitted without
// interruption since the kernel last accepted the main tables. mu is held.
func (h *Host) stillAdmitted(local []Container) (admitted []Container) {
	before := map[string]Container{}
	for _, l := range h.lastAdmitted(local) {
		before[l.Veth] = l
	}

	for _, l := range local {
		was := before[l.Veth]
		l.Addrs, l.IPv6 = prefixes.Common(l.Addrs, was.Addrs), prefixes.Common(l.IPv6, was.IPv6)
		l.UnicastOnly = l.UnicastOnly || was.UnicastOnly
		if len(l.Addrs) > 0 {
			admitted = append(admitted, l)
		}
	}
	return admitted
}

// lastAdmitted returns the containers that the last Apply has admitted. For a new process, they are those of local that
// its predecessor has left connected.
func (h *Host) lastAdmitted(local []Container) []Container {
	if r := h.Refusal(); r.Cause != nil {
		return r.Admitted
	}
	if h.enforcedConfig != nil {
		return h.enforcedConfig.Containers
	}
	return slices.DeleteFunc(slices.Clone(local), func(l Container) bool {
		link, _ := rtnl.FindLink(rtnl.Host, l.Veth) // nil after an error
		return link == nil || link.Attrs().Flags&net.FlagUp == 0
	})
}

// vethsWithout returns the veths of all that are not in some.
func vethsWithout(all, some []Container) (veths []string) {
	skip := map[string]bool{}
	for _, l := range some {
		skip[l.Veth] = true
	}
	for _, l := range all {
		if !skip[l.Veth] {
			veths = append(veths, l.Veth)
		}
	}
	return veths
}

// applyRefusal publishes the Refusal of an Apply of c, and disconnects the containers that it does not admit. A Refusal
// without a cause ends the previous one. mu is held.
func (h *Host) applyRefusal(c Config, refusal Refusal) error {
	if refusal.Cause == nil {
		h.refusal.Store(nil)
		return nil
	}

	refusal.withheldVeths = vethsWithout(c.Containers, refusal.Admitted)
	h.refusal.Store(&refusal)

	// Evicting a port from the cache makes the caller attach it again once the rules are in the kernel.
	var errs []error
	for _, veth := range refusal.withheldVeths {
		delete(h.cache.ports, veth)
		errs = append(errs, setDown(veth))
	}

	switch {
	case refusal.FailedClosed:
		errs = append(errs, h.lowerLocked())
	case refusal.Stale:
		// Apply stops early with stale rules, but the neighbour entries of departed containers must go. The bridge
		// would flood the packets for such a container to all others.
		c.Containers = refusal.Admitted
		errs = append(errs, setNeighbours(c))
	}
	return errors.Join(errs...)
}
