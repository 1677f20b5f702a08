package explain

import (
	"net"
	"testing"

	"weft/api/doctor"
	"weft/api/report"
	"weft/docker"
	"weft/router/attach"
	"weft/router/expose"
)

func TestTargetThatServesNothing(t *testing.T) {
	for state, want := range map[doctor.State]string{
		"":                    "host2 ok …is answered | ",
		doctor.StatePaused:    "host2 !! …is answered; but db is paused, so it serves nothing | docker unpause db",
		doctor.StateUnhealthy: "host2 -- …; but db fails its health check… | docker inspect …",
		doctor.StateStarting:  "host2 -- …; but db has not passed its health check yet | docker inspect …",
		doctor.StateStopping:  "host2 -- …; but db is stopping | ",
	} {
		w := newCauseWorld(t)
		w.remote.states = map[string]doctor.State{"db": state}
		w.showsLines(t, "web db:80", want)
	}
}

// TestHintForBlockedImport covers the firewall.
func TestImportWithoutServer(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	w := newCauseWorld(t)
	w.remote.run("weft:import:legacy", "10.33.0.9/12", attach.AccessOpen, "")
	w.remote.in.Local[1].NetNS = "/run/netns/legacy"
	w.remote.reconcile()
	imports := []expose.Import{
		{At: "legacy:80", Namespace: "import:legacy", Port: 80, Server: server.Addr().String()},
		// No server can listen on port 0.
		{At: "legacy:81", Namespace: "import:legacy", Port: 81, Server: "127.0.0.1:0"},
	}
	w.remote.opts.Imports = func() []expose.Import { return imports }

	w.showsLines(t, "web 10.33.0.9:80", "host2 ok …is answered | ")
	w.showsLines(t, "web 10.33.0.9:81", "host2 -- …; but 10.33.0.9 cannot reach its server 127.0.0.1:0: nothing listens…")
	if got := w.remote.Examine(t.Context(), nil); len(got) != 1 || !got[0].Note {
		t.Errorf("got %+v, want a note about legacy:81", got)
	}
}

func TestStoppedServiceIsNotConfusedWithANamesakeOnABridge(t *testing.T) {
	w := newCauseWorld(t)
	w.opts.Listed = func(name string) []report.Service {
		replicas := []report.Replica{{Nickname: "host2", Address: addr("10.33.0.5"), State: report.ReplicaStopped}}
		return []report.Service{{Name: name, Network: "weft", Subnet: prefix("10.32.0.0/12"), Replicas: replicas}}
	}
	onBridge := func(project, service string) docker.Container {
		networks := []docker.Network{{Names: []string{service}}}
		return docker.Container{Name: project + "-" + service + "-1", Networks: networks}
	}

	const stopped = "host1 !! …cache is stopped on host2…"
	w.opts.Docker = fakeDocker{running: []docker.Container{onBridge("blog", "cache")}}
	w.showsLines(t, "web cache:80", stopped)

	// The operator may mean the other project's web too.
	w.opts.Docker = fakeDocker{running: []docker.Container{onBridge("blog", "cache"), onBridge("blog", "web")}}
	w.showsLines(t, "web cache:80", stopped, "host1 ok web (blog-web-1) …", "host1 ok cache (blog-cache-1) …")
}

// The project shop has removed its cache, so nothing on the mesh has that name.
func TestRemovedServiceIsNotConfusedWithAnotherProjects(t *testing.T) {
	for _, tt := range []struct {
		project    string
		ownNetwork bool
		mentioned  bool
	}{
		{"blog", true, false},
		{"blog", false, true},
		{"shop", true, true},
	} {
		cache := docker.Container{
			Name:     "cache-1",
			Labels:   map[string]string{"com.docker.compose.project": tt.project},
			Networks: []docker.Network{{Names: []string{"cache"}, InProject: tt.ownNetwork}},
		}
		w := newCauseWorld(t)
		w.opts.Docker = fakeDocker{running: []docker.Container{cache}}
		c := connection{sourceArg: "web", targetArg: "cache", sources: []end{{project: "shop"}}}
		if got := w.namesOutsideMesh(t.Context(), c); (got != nil) != tt.mentioned {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
