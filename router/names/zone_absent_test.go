package names

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"weft/dns"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// The records of a stopped container are those that release 0.17.0 announces too.
func TestAbsentNamesStayReserved(t *testing.T) {
	const ownID, blogID = "aaaaaaaaaaaa", "bbbbbbbbbbbb"
	ownAddr, blogAddr := pfx("10.40.1.2/24"), pfx("10.40.2.3/24")
	running := func(id string, p netip.Prefix) []payload.NameKey {
		return []payload.NameKey{payload.Subnet(id, p), {Name: "db.weft.local.", Container: id, Addr: p.Addr()}}
	}
	blog := stateWith(t, append(running(blogID, blogAddr), payload.NameKey{
		Name: dns.ProjectName(blogID) + ".weft.local.", Container: blogID, Type: payload.TypeTXT, Data: dns.ProjectMark + "blog",
	})...)
	stopped := []payload.NameKey{payload.Stopped(ownID, "db.weft.local.", ownAddr, false)}

	client := &dns.Client{Project: "shop", Networks: []dns.Network{{Addr: pfx("10.40.1.7/24"), Mesh: true, InProject: true}}}
	for _, c := range []struct {
		name               string
		records            []payload.NameKey
		refused, withdrawn bool
		atFirst, later     bool // whether the name is reserved
	}{
		{name: "no such name"},
		{name: "stopped on another network", records: []payload.NameKey{payload.Stopped(ownID, "db.weft.local.", blogAddr, false)}},
		{name: "stopped", records: stopped, atFirst: true, later: true},
		{name: "in a refused subnet", records: running(ownID, ownAddr), refused: true, atFirst: true, later: true},
		{name: "removed while running", records: running(ownID, ownAddr), withdrawn: true, atFirst: true},
		{name: "removed while stopped", records: stopped, withdrawn: true, atFirst: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			z := newTestZone("weft.local.", gateway, true)
			if c.refused {
				z.refusedSubnets = func(peer.ID) []netip.Prefix { return []netip.Prefix{ownAddr.Masked()} }
			}
			server, err := dns.New(dns.Options{Upstream: []netip.AddrPort{}, Sender: func(netip.Addr) *dns.Client { return client }})
			if err != nil {
				t.Fatal(err)
			}

			// The entries of the project's host are applied one by one, as when they arrive after its first ones.
			author, h := peer.ID{9}, newZoneHost()
			h.setRefusedSubnets(z.refusedSubnets(author))
			z.sync(stateIs(blog), shown)
			z.hosts[author] = h
			edit := z.table.Load().Edit()
			if c.refused {
				z.replayOplogLocked(edit, author, h, entriesOf(stateWith(t, c.records...)))
			}
			for _, k := range c.records {
				z.applyRecordLocked(edit, author, h, k, true)
			}
			if c.withdrawn {
				z.applyRecordLocked(edit, author, h, c.records[len(c.records)-1], false)
			}
			server.SetTable(edit.Done())

			check := func(when string, want bool) {
				if withheld, _ := server.Withheld(ownAddr.Addr(), "db.weft.local."); (len(withheld) > 0) != want {
					t.Errorf("%s, %s: %v are withheld", c.name, when, withheld)
				}
			}
			wait := func(d time.Duration) {
				for range d / time.Second {
					time.Sleep(time.Second)
					z.refreshHosts(stateIs(blog), shown)
				}
			}
			check("at first", c.atFirst)
			wait(absentLinger)
			check("after the linger time", c.atFirst)
			wait(absentLinger)
			check("later", c.later)
		})
	}
}

// entriesOf returns the oplog of a state's only host.
func entriesOf(st *mesh.State) []oplog.Entry { return st.Logs[st.Hosts[0].ID] }
