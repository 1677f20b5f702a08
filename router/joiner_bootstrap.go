package router

import (
	"fmt"
	"strings"

	"weft/internal/prefixes"
	"weft/mesh"
	"weft/router/internal/membership"
)

// found returns the parameters with which this host bootstraps the mesh, if it is first in the peer list that all
// hosts were launched with. See package mesh.
func (j *joiner) found() (mesh.Founding, error) {
	if j.space.IsObserver() {
		return mesh.Founding{}, fmt.Errorf("an observer cannot create a mesh, " +
			"because no host would own its addresses: " +
			"run `weft set --ipalloc-init consensus` on this host, the first one listed")
	}
	f, err := membership.NewFounding(j.o.membership())
	if err != nil {
		return f, withHint(err)
	}
	if err := j.underlay.checkFounding(f); err != nil { // a running router cannot change its range
		return f, fmt.Errorf("%w; first run `weft stop`, and launch with the same flags, peers and secret",
			withHint(err))
	}
	return f, nil
}

// withHint appends an error's hint to its text, for places that show only the text.
func withHint(err error) error {
	if h, ok := err.(interface{ Hint() string }); ok && h.Hint() != "" {
		return fmt.Errorf("%w; %s", err, h.Hint())
	}
	return err
}

// foundedHere reports whether this launch created the mesh.
func (j *joiner) foundedHere(st *mesh.State) bool {
	if j.member.Lost { // a peer has returned the record of the mesh's creation
		return false
	}
	justFounded := j.member.Founding.IsZero() && !st.Founding.IsZero() && st.Founding.Founder == st.Self
	return j.member.Founded || justFounded
}

// awaited describes which host will create the mesh, what it is waiting for, and what to do if that never happens.
// It returns nil if no peers are listed or the mesh is known. password is true if the secret is derived from one.
func awaited(p mesh.Prospect, password bool) []string {
	if p.Hosts == 0 {
		return nil
	}
	who := p.First
	if p.Self {
		who = "this host"
	}
	s := who + ", the first host listed, creates the mesh if none exists"
	majority := fmt.Sprintf("%d of the %d listed hosts", p.Majority(), p.Hosts)
	switch {
	case !p.Met:
		s += ", but has not been reached yet"
	case p.Forwarded && p.Hosts == 1:
		s += ", but its address may lead to other hosts too, so list at least one more"
	case len(p.Astray) > 0:
		s += fmt.Sprintf(" once %s wait for it, but these do not: %s (launch all hosts with the same peers in the "+
			"same order, and the same release)",
			majority, strings.Join(p.Astray, ", "))
	case p.There < p.Majority():
		s += " once " + majority + " accept its connections; some accept none from here, because they are not " +
			"running or are behind a firewall or NAT (see `weft status connections`)"
	case !p.Self: // this host cannot tell whether the first one can dial it
		return []string{s + " in a moment, provided that " + majority + " accept its connections"}
	default:
		return []string{s + " in a moment"}
	}
	if p.Forwarded && p.Hosts > 1 {
		s += "; its address is forwarded and may lead to other hosts too, so it needs more than half of the others"
	}
	if p.Others {
		s += "; if instead each host lists all the others, one of them creates it once all are running"
	}
	fallback := "`weft reset`, then `weft launch`, creates a separate mesh here, with its own token"
	if password {
		fallback = "`weft stop`, then `weft launch` with the same password and flags but no peers, creates it here"
	}
	return []string{s, "if that never happens: " + fallback}
}

// waitsForPrivate reports whether this host has not joined, and all targets that do not answer have private addresses.
// A cloud VM does not know its public address, so its token has only those.
func waitsForPrivate(targets []mesh.Target, st *mesh.State) bool {
	if !st.Founding.IsZero() {
		return false
	}
	private := false
	for _, t := range targets {
		// Without a peer list, a target is this host only if the token's issuer has the same private address.
		ownEntry := t.State == mesh.TargetSelf && st.Prospect.Hosts > 0
		answered := !t.Peer.IsZero() || t.Refused || (t.Reason != mesh.NoReason && t.Reason != mesh.Unreachable)
		switch {
		case ownEntry, answered:
		case prefixes.IsPrivate(t.Resolved.Addr()):
			private = true
		default:
			return false
		}
	}
	return private
}
