package names

import (
	"net/netip"
	"slices"
	"testing"

	"weft/dev/oplogtest"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// stateWith returns a state in which one other host has announced some records.
func stateWith(t *testing.T, keys ...payload.NameKey) *mesh.State {
	h := oplogtest.New(t, secret.New())
	var log []oplog.Entry
	for i, k := range keys {
		b, err := payload.EncodeName(payload.Set, k)
		if err != nil {
			t.Fatal(err)
		}
		log = append(log, h.EntryAt(t, 1, uint64(i+2), oplog.KindName, b))
	}
	id := h.ID.ID()
	return &mesh.State{Hosts: []mesh.Host{{ID: id}}, Logs: map[peer.ID][]oplog.Entry{id: log}}
}

func TestRefusedSubnetsHaveNoNames(t *testing.T) {
	record := func(name, container, addr string) payload.NameKey {
		return payload.NameKey{Name: name + ".weft.local.", Container: container, Addr: netip.MustParseAddr(addr)}
	}
	st := stateWith(t,
		record("db", "c1", "10.32.4.1"),
		payload.NameKey{Name: "db.weft.local.", Container: "c1", Type: payload.TypeTXT, Data: "text"},
		record("both", "c2", "10.32.4.2"),
		record("both", "c2", "10.32.8.2"),
		record("static", "", "10.32.4.3"))
	z := newTestZone("weft.local.", gateway, true)
	refused := []netip.Prefix{netip.MustParsePrefix("10.32.4.0/22")}
	z.refusedSubnets = func(peer.ID) []netip.Prefix { return refused }
	check := func(db, both int) {
		t.Helper()
		for name, want := range map[string]int{"db": db, "both": both, "static": 1} {
			if got := z.table.Load().VisibleRecords(name + ".weft.local."); len(got) != want {
				t.Errorf("with %v refused, %s has the records %v, want %d", refused, name, got, want)
			}
		}
	}

	z.sync(stateIs(st), shown)
	check(0, 1)

	refused = nil
	z.refreshHosts(stateIs(st), shown)
	check(2, 2)
}

func TestSupersededContainersHaveNoNames(t *testing.T) {
	db := payload.NameKey{Name: "db.weft.local.", Container: "c1", Addr: netip.MustParseAddr("10.32.4.1")}
	web := payload.NameKey{Name: "web.weft.local.", Container: "c2", Addr: netip.MustParseAddr("10.32.4.2")}
	st := stateWith(t, db, web)
	z := newTestZone("weft.local.", gateway, true)
	superseded := []string{"c1"}
	z.superseded = func(peer.ID) []string { return superseded }
	check := func(when string, want int) {
		t.Helper()
		table := z.table.Load()
		if len(table.VisibleRecords(db.Name)) != want || len(table.VisibleRecords(web.Name)) != 1 {
			t.Errorf("%s, the records are %v, want %d of db", when, table.Records(), want)
		}
	}

	z.sync(stateIs(st), shown)
	check("at first", 0)

	id := st.Hosts[0].ID
	z.sync(stateIs(&mesh.State{Hosts: st.Hosts, Logs: map[peer.ID][]oplog.Entry{id: st.Logs[id][1:]}}), shown)
	z.sync(stateIs(st), shown)
	check("after the oplog was replaced", 0)

	z.setOverrides(id, nil, []payload.NameKey{db})
	check("while the record is staged", 0)
	z.setOverrides(id, nil, nil)
	check("after it was staged", 0)

	superseded = nil
	z.refreshHosts(stateIs(st), shown)
	check("without a primary", 1)
}

func TestRemovedHostRetainsSubnetsUnlessItCannotReturnUnchecked(t *testing.T) {
	subnet := netip.MustParsePrefix("10.32.4.0/22")
	st := stateWith(t, payload.InUse(subnet))
	z := newTestZone("weft.local.", gateway, true)
	z.isRemoved = func(mesh.Host) bool { return true }
	for _, liveness := range []mesh.Liveness{mesh.Failed, mesh.Evicted} {
		st = &mesh.State{Hosts: []mesh.Host{{ID: st.Hosts[0].ID, Liveness: liveness}}, Logs: st.Logs}
		z.sync(stateIs(st), shown)
		inUse, retained := *z.inUse.Load(), (&Names{zone: z}).Retained()[st.Hosts[0].ID]
		if slices.Contains(inUse, subnet) != (liveness == mesh.Failed) || !slices.Equal(inUse, retained) {
			t.Errorf("%v: %v are in use, and %v retained", liveness, inUse, retained)
		}
	}
}

func TestSubnetInsideRefusedOneTriggersReconciliation(t *testing.T) {
	for subnet, want := range map[string]bool{"10.32.5.0/24": true, "10.32.0.0/16": true, "10.32.8.0/24": false} {
		after := stateWith(t, payload.InUse(netip.MustParsePrefix("10.32.0.0/12")), payload.InUse(netip.MustParsePrefix(subnet)))
		id := after.Hosts[0].ID
		z := newTestZone("weft.local.", gateway, true)
		z.refusedSubnets = func(peer.ID) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix("10.32.4.0/22")} }
		z.sync(stateIs(&mesh.State{Hosts: after.Hosts, Logs: map[peer.ID][]oplog.Entry{id: after.Logs[id][:1]}}), shown)
		if got := z.sync(stateIs(after), shown) != 0; got != want {
			t.Errorf("%s: reconciles: %t", subnet, got)
		}
	}
}
