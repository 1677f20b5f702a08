package expose

import (
	"net/netip"
	"slices"
	"testing"
)

func TestPublicClientsNeedPublicSource(t *testing.T) {
	var port forwardedPort
	port.sent.Store(&backendList{MarkPublic: true})
	for want, clients := range map[bool][]string{
		true: {"203.0.113.9", "::ffff:203.0.113.9", "2001:db8::1", "100.128.0.1", "172.32.0.1"},
		false: {
			"10.0.0.1", "172.16.0.1", "::ffff:192.168.1.1", "127.0.0.2", "169.254.53.1", "100.64.0.1", "::ffff:100.127.0.1",
			"::1", "fd00::1", "fe80::1%eth0",
		},
	} {
		for _, client := range clients {
			if got := port.needsPublicSource(netip.MustParseAddr(client)); got != want {
				t.Errorf("%s counts as public: %v, want %v", client, got, want)
			}
		}
	}
}

func TestBackendsThatSeePrivateSource(t *testing.T) {
	for name, tt := range map[string]struct {
		port       publication
		id         string
		oldRelease bool
		marks      bool
		listed     bool
	}{
		"a container":      {id: "c1", marks: true},
		"a host of 0.16.0": {id: "c1", oldRelease: true, marks: true, listed: true},
		"a client":         {id: "client:laptop", marks: true, listed: true},
		"a static record":  {id: "static", marks: true, listed: true},
		"an exposed host":  {id: "weft:expose", listed: true},
		"a loopback port":  {port: publication{Listen: "127.0.0.1:80"}, id: "client:laptop", marks: true},
		"--proxy-protocol": {port: publication{Proxy: 2}, id: "client:laptop"},
		"--private-source": {port: publication{PrivateSource: true}, id: "client:laptop"},
	} {
		port := tt.port
		port.Name, port.Pin = "web", pin{Subnet: usual}
		e := newPortTest(t, usual)
		e.opts.IsUpgraded = func(string) bool { return !tt.oldRelease }
		e.sees(meshWith("web 10.32.0.1 " + tt.id))
		e.closeUnwantedForwards(settings{Published: []publication{port}})

		marks := e.currentBackends(port.forwardSpec()).MarkPublic
		listed := slices.Contains(e.privateBackends(e.newFinder(), port), "10.32.0.1")
		if marks != tt.marks || listed != tt.listed {
			t.Errorf("%s: marked %v and listed %v, want %v and %v", name, marks, listed, tt.marks, tt.listed)
		}
	}
}
