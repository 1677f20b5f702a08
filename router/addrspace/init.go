package addrspace

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"weft/internal/nicknames"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// Init is the parsed --ipalloc-init flag, which determines how the range is first divided. Only the bootstrap
// host's setting applies, and other hosts learn it from its oplog. Observer applies per host.
type Init struct {
	seedCount int      // number of hosts that share the range; 0 or 1: only the bootstrap host
	seedNames []string // their nicknames or peer IDs; nil: the first to join
	Observer  bool     // this host requests space only when a container needs it, and does not vote
}

// ParseInit parses consensus[=N], seed=ID,… or observer. The empty string selects the default.
func ParseInit(text string) (Init, error) {
	mode, value, hasValue := strings.Cut(text, "=")
	switch {
	case text == "", text == "consensus":
		return Init{}, nil
	case text == "observer":
		return Init{Observer: true}, nil
	case mode == "consensus" && hasValue:
		n, err := strconv.Atoi(value)
		if err != nil || n < 1 || n > ipam.MaxVoters {
			return Init{}, fmt.Errorf("consensus=%s: the number of hosts must be from 1 to %d", value, ipam.MaxVoters)
		}
		return Init{seedCount: n}, nil
	case mode == "seed" && hasValue:
		// The names are resolved later, as the hosts join; see resolveSeeds.
		var parsed Init
		for name := range strings.SplitSeq(value, ",") {
			name = strings.TrimSpace(name)
			if name == "" || slices.Contains(parsed.seedNames, name) {
				return Init{}, fmt.Errorf("seed=%s: expected a list of distinct nicknames or peer IDs", value)
			}
			parsed.seedNames = append(parsed.seedNames, name)
		}

		parsed.seedCount = len(parsed.seedNames)
		if parsed.seedCount > ipam.MaxVoters {
			return Init{}, fmt.Errorf("seed=…: %d hosts exceed the limit of %d", parsed.seedCount, ipam.MaxVoters)
		}
		return parsed, nil
	}
	return Init{}, fmt.Errorf("%q is not consensus, consensus=N, seed=HOST,… or observer", text)
}

// initFact returns the first fact of the bootstrap host's oplog, or nil if that host starts with the whole range.
func (in Init) initFact(self peer.ID) *ipam.Fact {
	if in.seedCount < 2 && in.seedNames == nil {
		return nil
	}
	return &ipam.Fact{
		By:        ipam.HostID(self),
		Kind:      ipam.FactInit,
		SeedCount: uint8(in.seedCount),
		Named:     in.seedNames != nil,
	}
}

// resolveSeeds resolves the seed hosts to members, and describes the names that it cannot resolve.
func (in Init) resolveSeeds(st *mesh.State) (known []ipam.HostID, missing []string) {
	nameOf := map[ipam.HostID]string{}
	for _, name := range in.seedNames {
		// A peer ID identifies a host, whereas a nickname may match several.
		var found []ipam.HostID
		for _, h := range st.Hosts {
			if h.ID.String() == name {
				found = []ipam.HostID{ledgerID(h)}
				break
			}
			if h.Record.Nickname == nicknames.Shorten(name) {
				found = append(found, ledgerID(h))
			}
		}

		switch {
		case len(found) == 0:
			missing = append(missing, name)
		case len(found) > 1:
			missing = append(missing,
				fmt.Sprintf("one of the %d hosts named %s: give peer IDs to weft set --ipalloc-init", len(found), name))
		case nameOf[found[0]] != "":
			missing = append(missing,
				fmt.Sprintf("a host other than %s, which is the same host as %s: "+
					"correct the list with weft set --ipalloc-init", name, nameOf[found[0]]))
		default:
			nameOf[found[0]] = name
			known = append(known, found[0])
		}
	}

	slices.SortFunc(known, ipam.HostID.Compare)
	return known, missing
}

// mismatchNotice returns a notice if this host's --ipalloc-init differs from the bootstrap host's, or "".
func (in Init) mismatchNotice(l *ipam.Ledger) string {
	first, named := l.SeedConfig()
	var applied string
	switch {
	// There is no notice for the default, for an equal setting, or after a checkpoint, which drops the bootstrap host's
	// entry.
	case in.seedCount == 0, l.HasCheckpoint(), in.seedCount == max(first, 1) && (in.seedNames != nil) == named:
		return ""
	case first == 0:
		applied = "starts with the whole range"
	case named:
		applied = fmt.Sprintf("named %d seed hosts", first)
	default:
		applied = fmt.Sprintf("used consensus=%d", first)
	}
	return "this host's --ipalloc-init is ignored because it differs from that of the bootstrap host, which " +
		applied + " (`weft set --ipalloc-init consensus` silences this notice)"
}

// FullState returns the IPAM entries with which the mesh starts this host's oplog, or rewrites it. Those are all that
// the oplog has now. On the host that has created the mesh, FullState adds the entry that initializes the ring of
// address owners, if there is none yet.
//
// It must not lock mu or appendMu, because the mesh may call it with its own lock held.
func (m *Manager) FullState() (drafts []oplog.Draft) {
	st := m.mesh.State()
	// Only the bootstrap host initializes the ring, and only if its oplog has no such entry yet.
	skipInit := st.Genesis.Creator != st.Self
	for _, e := range st.Logs[st.Self] {
		if e.Kind == oplog.KindIPAM {
			drafts = append(drafts, oplog.Draft{Kind: e.Kind, Payload: e.Payload})
			skipInit = skipInit || initializesRing(e, m.opts.MeshID)
		}
	}
	if skipInit {
		return drafts
	}

	// This host may have lost its oplog. If the others' show that it has initialized the ring, it must not do so again.
	if ring, err := m.currentRing(); err == nil {
		if seedCount, _ := ring.Ledger.SeedConfig(); ring.ownership().Seeded() || seedCount > 0 {
			return drafts
		}
	}

	// By default, it takes the whole range. With --ipalloc-init, it announces how the range is to be divided instead.
	body, err := payload.EncodeGrant(ipam.Seed(st.Genesis.Range, ipam.HostID(st.Self)))
	if f := m.opts.Init.initFact(st.Self); f != nil {
		body, err = payload.EncodeFact(*f)
	}
	if err != nil {
		m.opts.Log.Error("cannot encode the initial IPAM entry", "err", err)
		return drafts
	}
	return append(drafts, ipamDraft(body))
}

// initializesRing reports whether an entry of the bootstrap host's oplog initializes the ring.
func initializesRing(e oplog.Entry, id secret.MeshID) bool {
	s, err := payload.ParseFact(e.Author, e, id)
	firstGrant := s.Fact.Kind == ipam.FactGrant && s.Fact.Grant.Version == 1
	return err == nil && s.Key == nil &&
		(s.Fact.Kind == ipam.FactInit || firstGrant)
}
