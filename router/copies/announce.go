package copies

import (
	"slices"

	"weft/api/workload"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/router/payload"
	"weft/router/replicated"
)

// A host announces one payload.Home for each service, and one payload.Copy for each of its containers. Release 0.17.0
// reads and writes only the latter.
var (
	homeKind = replicated.Kind[payload.Home]{
		ID:      oplog.KindHome,
		Name:    "homes of services",
		Encode:  payload.EncodeHome,
		Parse:   payload.ParseHome,
		Compare: payload.Home.Compare,
	}
	copyKind = replicated.Kind[payload.Copy]{
		ID:      oplog.KindCopy,
		Name:    "copies of services",
		Encode:  payload.EncodeCopy,
		Parse:   payload.ParseCopy,
		Compare: payload.Copy.Compare,
	}
)

// noContainer stands for the containers of a home that has none. Release 0.17.0 knows a home only by its containers.
const noContainer = "-"

// homesMarker is a copy of no service. It says that the homes in the same oplog are current: it is written after them
// and before other copies, and release 0.17.0 withdraws it after a rollback, which it cannot do with the homes. A
// feature in the host's record would reach other hosts before the homes, and its copies would have none meanwhile.
var homesMarker = payload.Copy{Service: "-", Container: noContainer}

func (t *Tracker) ownHomes() (all []payload.Home) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.records {
		if r.isAnnounced() {
			all = append(all, r.Home)
		}
	}
	return all
}

func (t *Tracker) ownCopies() []payload.Copy {
	t.mu.Lock()
	defer t.mu.Unlock()

	all := []payload.Copy{homesMarker}
	for _, r := range t.records {
		if !r.isAnnounced() {
			continue
		}

		c := payload.Copy{Service: r.Service, Container: noContainer}
		if r.Replica {
			c.Role = workload.CopyReplica
		} else if r.Rank > 0 {
			c.Role = workload.CopyPrimary
		}
		if len(r.Containers) == 0 {
			all = append(all, c)
		}
		for _, c.Container = range r.Containers {
			all = append(all, c)
		}
	}
	return all
}

// copiesOf returns what another host has announced, by service.
func (t *Tracker) copiesOf(st *mesh.State, host mesh.Host) map[string]hostCopy {
	// A host that was downgraded cannot withdraw the entries of a later release.
	if !host.Record.Has(mesh.FeatureRelease017) {
		return nil
	}

	found, entries := map[string]hostCopy{}, t.copies.All(st)[host.ID]
	hasHomes := slices.Contains(entries, homesMarker)
	if hasHomes {
		for _, h := range t.homes.All(st)[host.ID] {
			found[h.Service] = hostCopy{Home: h, host: host}
		}
	}

	for _, entry := range entries {
		c, known := found[entry.Service]
		if !known && hasHomes {
			continue
		}
		if !known {
			c = hostCopy{Home: homeOf017(entry), host: host}
		}
		if entry.Container != noContainer {
			c.containers = append(c.containers, entry.Container)
		}
		found[entry.Service] = c
	}
	return found
}

// homeOf017 returns the claim that a container of release 0.17.0 stands for.
func homeOf017(c payload.Copy) payload.Home {
	h := payload.Home{Service: c.Service, Replica: c.Role == workload.CopyReplica}
	if c.Role == workload.CopyPrimary {
		h.Rank, h.Primary = primaryRank, true
	}
	return h
}

// IsPublished reports whether this host's oplog has all of its promotions.
func (t *Tracker) IsPublished(st *mesh.State) bool {
	published := t.homes.All(st)[st.Self]
	isMissing := func(h payload.Home) bool { return h.Rank > 0 && !slices.Contains(published, h) }
	return !slices.ContainsFunc(t.ownHomes(), isMissing)
}
