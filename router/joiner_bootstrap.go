package router

import (
	"fmt"
	"strings"

	"weft/internal/prefixes"
	"weft/mesh"
	"weft/router/internal/membership"
)

// chooseFounding returns the parameters with which this host bootstraps the mesh, if it is first in the peer list that all
// hosts were launched with. See package mesh.
func (j *joiner) chooseFounding() (mesh.Founding, error) {
	if j.space.IsObserver() {
		return mesh.Founding{}, fmt.Errorf("an observer cannot create a mesh, " +
			"because no host would own its addresses: " +
			"run `weft set --ipalloc-init consensus` on this host, the first one listed")
	}

	founding, err := membership.NewFounding(j.opts.membershipOptions())
	if err != nil {
		return founding, withHint(err)
	}

	// A running router cannot change its range.
	if err := j.underlay.checkFounding(founding); err != nil {
		return founding, fmt.Errorf("%w; first run `weft stop`, and launch with the same flags, peers and secret",
			withHint(err))
	}
	return founding, nil
}

// withHint appends an error's hint to its text, for places that show only the text.
func withHint(err error) error {
	if h, ok := err.(interface{ Hint() string }); ok && h.Hint() != "" {
		return fmt.Errorf("%w; %s", err, h.Hint())
	}
	return err
}

// bootstrappedHere reports whether this launch created the mesh.
func (j *joiner) bootstrappedHere(st *mesh.State) bool {
	// After a loss of state, a peer has returned the record of the mesh's creation.
	if j.member.Lost {
		return false
	}
	justFounded := j.member.Founding.IsZero() && !st.Founding.IsZero() && st.Founding.Founder == st.Self
	return j.member.Founded || justFounded
}

// describeBootstrapWait describes which host will create the mesh, what it is waiting for, and what to do if that never happens.
// It returns nil if no peers are listed or the mesh is known. password is true if the secret is derived from one.
func describeBootstrapWait(prospect mesh.Prospect, password bool) []string {
	if prospect.Hosts == 0 {
		return nil
	}

	who := prospect.First
	if prospect.Self {
		who = "this host"
	}
	text := who + ", the first host listed, creates the mesh if none exists"

	majority := fmt.Sprintf("%d of the %d listed hosts", prospect.Majority(), prospect.Hosts)
	switch {
	case !prospect.Met:
		text += ", but has not been reached yet"
	case prospect.Forwarded && prospect.Hosts == 1:
		text += ", but its address may lead to other hosts too, so list at least one more"
	case len(prospect.Astray) > 0:
		text += fmt.Sprintf(" once %s wait for it, but these do not: %s (launch all hosts with the same peers in the "+
			"same order, and the same release)",
			majority, strings.Join(prospect.Astray, ", "))
	case prospect.There < prospect.Majority():
		text += " once " + majority + " accept its connections; some accept none from here, because they are not " +
			"running or are behind a firewall or NAT (see `weft status connections`)"
	case !prospect.Self: // this host cannot tell whether the first one can dial it
		return []string{text + " in a moment, provided that " + majority + " accept its connections"}
	default:
		return []string{text + " in a moment"}
	}

	if prospect.Forwarded && prospect.Hosts > 1 {
		text += "; its address is forwarded and may lead to other hosts too, so it needs more than half of the others"
	}
	if prospect.Others {
		text += "; if instead each host lists all the others, one of them creates it once all are running"
	}

	fallback := "`weft reset`, then `weft launch`, creates a separate mesh here, with its own token"
	if password {
		fallback = "`weft stop`, then `weft launch` with the same password and flags but no peers, creates it here"
	}
	return []string{text, "if that never happens: " + fallback}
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
