package expose

import (
	"slices"
	"testing"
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
		"an exposed host":  {id: "weft:expose", listed: true},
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
		listed := slices.Contains(privateBackends(e.newFinder(), port), "10.32.0.1")
		if marks != tt.marks || listed != tt.listed {
			t.Errorf("%s: marked %v and listed %v, want %v and %v", name, marks, listed, tt.marks, tt.listed)
		}
	}
}
