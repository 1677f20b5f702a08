package router

import (
	"fmt"
	"slices"
	"strings"

	"weft/internal/hint"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/router/membership"
)

// chooseGenesis returns the parameters, such as the address range, with which this host creates the mesh. Package mesh
// calls it if this host is elected to do so, usually as the first in the peer list that all hosts were launched with.
func (j *joiner) chooseGenesis() (mesh.Genesis, error) {
	if j.space.IsObserver() {
		return mesh.Genesis{}, fmt.Errorf("an observer cannot create a mesh, " +
			"because no host would own its addresses: " +
			"run `weft set --ipalloc-init consensus` on this host, the first one listed")
	}

	genesis, err := membership.NewGenesis(j.opts.membershipOptions())
	if err != nil {
		return genesis, withHint(err)
	}

	// A running router cannot change its range, so the operator must stop it before following the hint.
	if err := j.underlay.checkGenesis(genesis); err != nil {
		return genesis, fmt.Errorf("%w; first run `weft stop`, and launch with the same flags, peers and secret",
			withHint(err))
	}
	return genesis, nil
}

// withHint appends an error's hint to its text, for places that show only the text.
func withHint(err error) error {
	if h, ok := err.(hint.Error); ok && h.Hint() != "" {
		return fmt.Errorf("%w; %s", err, h.Hint())
	}
	return err
}

// bootstrappedHere reports whether this launch created the mesh.
func (j *joiner) bootstrappedHere(st *mesh.State) bool {
	// A host that has lost its state or its token file learns from a peer that it once created the mesh. This launch
	// did not.
	if j.member.Lost || (j.member.LostToken && j.opts.Token != "") {
		return false
	}
	justFounded := j.member.Genesis.IsZero() && !st.Genesis.IsZero() && st.Genesis.Creator == st.Self
	return j.member.Founded || justFounded
}

// describeBootstrapWait returns the status lines for a host that was launched with a peer list, while no mesh exists.
// The first line says which host will create it, and what that host is waiting for, as in "host1:6783, the first host
// listed, creates the mesh if none exists, but has not been reached yet". If there is such an obstacle, a second line
// says what to do if it stays. progress is zero if no peers are listed or the mesh is known. hasPassword is true if the
// secret is derived from a password.
func describeBootstrapWait(progress mesh.BootstrapProgress, hasPassword bool) []string {
	if progress.Hosts == 0 {
		return nil
	}

	creator := progress.First
	if progress.SelfIsFirst {
		creator = "this host"
	}
	text := creator + ", the first host listed, creates the mesh if none exists"

	// The first host creates the mesh once it reaches a majority of the listed hosts, and none of them has another
	// list. Each case completes the sentence. The first four name an obstacle, and get advice below. The last two have
	// none, and return.
	majority := fmt.Sprintf("%d of the %d listed hosts", progress.Majority(), progress.Hosts)
	switch {
	// The first host has not responded to this one.
	case !progress.FirstResponded:
		text += ", but has not been reached yet"
	// Forwarded means that this host is the first, but is listed under an address that is not its own, such as a NAT
	// gateway's. Other hosts behind that address may take themselves for the first too.
	case progress.Forwarded && progress.Hosts == 1:
		text += ", but its address may lead to other hosts too, so list at least one more"
	// WithOtherList has the hosts that are reachable, but do not wait for the first one.
	case len(progress.WithOtherList) > 0:
		text += fmt.Sprintf(" once %s wait for it, but these do not: %s (launch all hosts with the same peers in the "+
			"same order, and the same release)",
			majority, strings.Join(progress.WithOtherList, ", "))
	// Too few of the listed hosts are reachable. This host counts as one of them.
	case progress.Reachable < progress.Majority():
		text += " once " + majority + " accept its connections; some accept none from here, because they are not " +
			"running or are behind a firewall or NAT (see `weft status connections`)"
	case !progress.SelfIsFirst: // this host cannot tell whether the first one can dial it
		return []string{text + " in a moment, provided that " + majority + " accept its connections"}
	default:
		return []string{text + " in a moment"}
	}

	// Two remarks can follow any obstacle. The first explains why the majority may be larger than expected.
	if progress.Forwarded && progress.Hosts > 1 {
		text += "; its address is forwarded and may lead to other hosts too, so it needs more than half of the others"
	}

	// Others means that this host is missing from its own peer list. Each host may have been given only the others.
	if progress.Others {
		text += "; if instead each host lists all the others, one of them creates it once all are running"
	}

	// The way out is to create a mesh here. With a password, the other hosts can still join it, because they derive the
	// same secret. Otherwise, the new mesh has a secret of its own.
	fallback := "`weft reset`, then `weft launch`, creates a separate mesh here, with its own token"
	if hasPassword {
		fallback = "`weft stop`, then `weft launch` with the same password and flags but no peers, creates it here"
	}
	return []string{text, "if that never happens: " + fallback}
}

// waitsForPrivate reports whether this host has not joined, and waits for silent targets that all have private
// addresses. That deserves a hint: a cloud VM does not know its public address, so its token has only private ones.
func waitsForPrivate(targets []mesh.Target, st *mesh.State) bool {
	if !st.Genesis.IsZero() {
		return false
	}

	foundPrivate := false
	for _, t := range targets {
		// This host's own entry in a peer list is not waited for. Without a peer list, a target leads to this host only
		// because the token's issuer has the same private address, so it counts as silent.
		ownEntry := t.State == mesh.TargetSelf && st.Bootstrap.Hosts > 0
		answered := t.Refused || hasAnswered(t)
		switch {
		case ownEntry, answered:
		case prefixes.IsPrivate(t.Resolved.Addr()):
			foundPrivate = true
		default:
			return false
		}
	}
	return foundPrivate
}

// reachesNoTarget reports whether this host has not joined, and has targets of which none has answered as a router.
func reachesNoTarget(targets []mesh.Target, st *mesh.State) bool {
	return st.Genesis.IsZero() && len(targets) > 0 && !slices.ContainsFunc(targets, hasAnswered)
}

// hasAnswered reports whether a target has identified itself, or has failed for another reason than being unreachable.
func hasAnswered(t mesh.Target) bool {
	return !t.Peer.IsZero() || (t.Reason != mesh.NoReason && t.Reason != mesh.Unreachable)
}
