package explain

import (
	"fmt"
	"slices"

	"weft/api/doctor"
	"weft/router/access"
	"weft/router/accessrule"
)

// missingListener says where a local target listens, if that is not on the query's TCP port. The result is zero if the
// target does listen there, or if that is unknown.
func (ex *Explainer) missingListener(p access.Plan, q query) doctor.Result {
	t := p.Target(q.Target)
	// The namespace of an exposed host only translates addresses, and has none of the host's sockets.
	if q.Proto != accessrule.TCP || t == nil || t.NetNS == "" || t.Key == exposedKey {
		return doctor.Result{}
	}

	// A sandbox such as gVisor removes the address from the namespace and has its own network stack. The kernel then
	// knows none of its sockets, so nothing can be said about them.
	kernelAddr, _ := ex.sourceAddr(t.NetNS, q.Target)
	sockets, err := ex.tcpListeners(t.NetNS)
	if err != nil || kernelAddr != q.Target {
		return doctor.Result{}
	}

	// samePort collects the sockets on the right port but another address, such as loopback. others collects the rest.
	var samePort, others []string
	for _, socket := range sockets {
		addr, _ := ex.opts.IPv6.IPv4(socket.Addr())
		reachable := addr.IsUnspecified() || addr == q.Target
		switch {
		case reachable && socket.Port() == q.Port:
			return doctor.Result{}
		case reachable:
			others = append(others, fmt.Sprint(socket.Port()))
		case socket.Port() == q.Port:
			samePort = append(samePort, socket.String())
		default:
			others = append(others, socket.String())
		}
	}

	switch {
	case len(samePort) > 0:
		return fails("listens on that port only at "+listFirstFew(samePort),
			"configure the server to listen on 0.0.0.0")
	case len(others) > 0:
		return fails("listens only on TCP "+listFirstFew(slices.Compact(others)),
			"correct the port in the client or the server")
	}
	return fails("listens on no TCP port", "check that its server has started")
}

// withMissingListener adds to an outcome that the target does not listen on the port, if that is so. The hint is then
// replaced, because no change to the rules or the firewalls would help.
func (ex explanation) withMissingListener(r doctor.Result) doctor.Result {
	if missing := ex.targetAssessment.NoListener; missing.Text != "" {
		r.Text += fmt.Sprintf("; %s %s", ex.targetArg, shorten(missing.Text))
		r.Note, r.Try = r.OK, shorten(missing.Try)
	}
	return r
}
