package payload

import (
	"bytes"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// Folded is the state that all oplogs describe, except DNS records, which package names reads incrementally.
type Folded struct {
	Facts  []ipam.Fact
	Source []Source // of Facts, in the same order
	Claims []Claim  // sorted by host, then address
	OwnIPs map[netip.Prefix]bool
	Gone   map[peer.ID]bool // hosts that were reset
	Bad    int              // rejected entries
}

// Claim is an address outside the range that a host announced.
type Claim struct {
	Addr netip.Prefix
	Host peer.ID
}

// Cache remembers verified facts by their entry's bytes, so that unchanged entries need no signature check.
// The zero value is ready to use, and it is safe for concurrent use.
type Cache struct {
	mu      sync.Mutex // guards byEntry
	byEntry map[string]Source
}

// snapshot returns the cached facts, which are read-only.
func (c *Cache) snapshot() map[string]Source {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byEntry
}

// replace replaces the cache with the facts that were used.
func (c *Cache) replace(used map[string]Source) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byEntry = used
}

// Fold computes the shared state of the mesh, apart from DNS, by replaying the oplog of each host. It reads three kinds
// of entry:
//   - IPAM facts, such as a grant, which gives a range of addresses to a host.
//   - Claims, with which a host sets or deletes an address of its own.
//   - Departures, with which a host leaves the mesh.
//
// The result depends only on st; cache only saves time. Entries of newer releases are skipped, and invalid ones are
// counted in Bad.
func Fold(st *mesh.State, meshID secret.MeshID, cache *Cache) Folded {
	folded := Folded{OwnIPs: map[netip.Prefix]bool{}, Gone: map[peer.ID]bool{}}
	// The cache maps raw entries to parsed ones. It is rebuilt from those that this call sees, so it forgets the
	// entries that a compaction has removed.
	cached := cache.snapshot()
	nextCache := make(map[string]Source, len(cached))
	folded.Facts, folded.Source = slices.Grow(folded.Facts, len(cached)), slices.Grow(folded.Source, len(cached))

	// The order of the oplogs is fixed, so that equal states yield equal results.
	for _, author := range slices.SortedFunc(maps.Keys(st.Logs), peer.ID.Compare) {
		claims := map[netip.Prefix]bool{}
		for _, entry := range st.Logs[author] {
			switch entry.Kind {
			case oplog.KindIPAM:
				// A Source is a fact with the entry that states it. Parsing one may verify a signature, which is too
				// slow to repeat at every change.
				raw := string(entry.Raw())
				source, ok := cached[raw]
				if !ok {
					var err error
					if source, err = ParseFact(author, entry, meshID); err != nil {
						if !errors.Is(err, ErrNewer) {
							folded.Bad++
						}
						continue
					}
				}
				nextCache[raw] = source

				grant := source.Fact.Grant
				// A grant's version grows each time that the range changes hands. Version 1 has no previous owner, so
				// it is valid only if it gives the mesh's whole range to the host that has created the mesh.
				seedsMesh := grant.To == ipam.HostID(st.Genesis.Creator) && grant.Prefix == st.Genesis.Range
				if grant.Version == 1 && !seedsMesh {
					folded.Bad++
					continue
				}
				// The two slices are parallel: Source[i] states Facts[i].
				folded.Facts, folded.Source = append(folded.Facts, source.Fact), append(folded.Source, source)
			case oplog.KindClaim:
				// Claims are set and deleted, so the last entry for an address decides.
				op, p, err := ParseClaim(entry.Payload)
				switch {
				case err == ErrNewer: // skipped
				case err != nil:
					folded.Bad++
				case op == Set:
					claims[p] = true
				default:
					delete(claims, p)
				}
			case oplog.KindDepart:
				folded.Gone[author] = true
			}
		}

		// A host that was reset claims nothing any more, but its IPAM facts still count.
		if folded.Gone[author] {
			continue
		}
		for _, p := range slices.SortedFunc(maps.Keys(claims), netip.Prefix.Compare) {
			folded.Claims = append(folded.Claims, Claim{Addr: p, Host: author})
		}
		if author == st.Self {
			folded.OwnIPs = claims
		}
	}

	cache.replace(nextCache)
	return folded
}

// FoldsAlike reports whether Fold is certain to return the same for b as for the earlier state a. It is much cheaper.
func FoldsAlike(a, b *mesh.State) bool {
	return a.Genesis == b.Genesis && a.Self == b.Self && maps.EqualFunc(a.Logs, b.Logs, logFoldsAlike)
}

// logFoldsAlike is FoldsAlike for two versions of one oplog.
func logFoldsAlike(before, after []oplog.Entry) bool {
	if len(before) > len(after) {
		return false
	}

	// An oplog grows in place, and its entries never change. So slices with the same array need no comparison.
	shared := len(before) > 0 && &before[0] == &after[0]
	for i := 0; i < len(before) && !shared; i++ {
		if (isFolded(before[i]) || isFolded(after[i])) && !bytes.Equal(before[i].Raw(), after[i].Raw()) {
			return false
		}
	}

	// The entries that were added must all be of kinds that Fold ignores.
	return !slices.ContainsFunc(after[len(before):], isFolded)
}

// isFolded reports whether Fold reads an entry.
func isFolded(e oplog.Entry) bool {
	return e.Kind == oplog.KindIPAM || e.Kind == oplog.KindClaim || e.Kind == oplog.KindDepart
}

// OwnClaims returns the addresses that this host's oplog claims.
func OwnClaims(st *mesh.State) map[netip.Prefix]bool {
	var entries []oplog.Entry
	for _, e := range st.Logs[st.Self] {
		if e.Kind == oplog.KindClaim {
			entries = append(entries, e)
		}
	}
	own := &mesh.State{Self: st.Self, Logs: map[peer.ID][]oplog.Entry{st.Self: entries}}
	return Fold(own, secret.MeshID{}, new(Cache)).OwnIPs
}
