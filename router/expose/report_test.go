package expose

import (
	"net/netip"
	"slices"
	"testing"

	"weft/dev/fakecore"
	"weft/dns"
	"weft/mesh"
	"weft/peer"
)

func TestBackendsThatSeePrivateSource(t *testing.T) {
	for name, tt := range map[string]struct {
		port   publication
		id     string
		marks  bool
		listed bool
	}{
		"a container":      {id: "c1", marks: true},
		"a client":         {id: "client:laptop", marks: true, listed: true},
		"a static record":  {id: "static", marks: true, listed: true},
		"an exposed host":  {id: "weft:expose", marks: true},
		"a loopback port":  {port: publication{Listen: "127.0.0.1:80"}, id: "client:laptop", marks: true},
		"--proxy-protocol": {port: publication{Proxy: 2}, id: "client:laptop"},
		"--private-source": {port: publication{PrivateSource: true}, id: "client:laptop"},
	} {
		port := tt.port
		port.Name, port.Pin = "web", pin{Subnet: usual}
		e := newPortTest(t, usual)
		e.sees(meshWith("web 10.32.0.1 " + tt.id))
		e.closeUnwantedForwards(settings{Published: []publication{port}})

		marks := e.currentBackends(port.forwardSpec()).MarkPublic
		listed := slices.Contains(e.privateBackends(e.newFinder(), port), "10.32.0.1")
		if marks != tt.marks || listed != tt.listed {
			t.Errorf("%s: marked %v and listed %v, want %v and %v", name, marks, listed, tt.marks, tt.listed)
		}
	}
}

// An exposed host of release 0.17.0 would see a marked client at its own address.
func TestOldExposedHostGetsNoMarkedClients(t *testing.T) {
	old := mesh.Host{ID: peer.ID{1}}
	records := []dns.Record{
		{Name: "web.weft.local.", Addr: netip.MustParseAddr("10.32.0.1"), ContainerID: exposedHostID, Host: old.ID.String()},
	}
	known := meshWith()
	known.Table = dns.NewTable("weft.local.", nil, records)

	port := publication{Name: "web", Pin: pin{Subnet: usual}}
	e := newPortTest(t, usual)
	e.opts.State = &fakecore.State{Known: known, Gossip: mesh.State{Hosts: []mesh.Host{old}}}
	e.closeUnwantedForwards(settings{Published: []publication{port}})

	if e.currentBackends(port.forwardSpec()).MarkPublic || len(e.privateBackends(e.newFinder(), port)) != 1 {
		t.Error("the port marks its public clients, or does not list the backend")
	}
}
