package docker

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// realEngine is a real Docker daemon on a host in namespaces.
type realEngine struct {
	t *testing.T
	*netlab.Host
}

// docker runs the command line tool and returns what it prints.
func (e *realEngine) docker(args ...string) string {
	e.t.Helper()
	out, err := e.Docker(args...)
	if err != nil {
		e.t.Fatal(err)
	}
	return out
}

func TestRealDocker(t *testing.T) {
	testenv.Slow(t)
	netlab.Require(t, "root", "docker")

	lab, err := netlab.New(netlab.Options{Name: t.Name()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("dockerd:\n%s", lab.Logs()["host.dockerd"])
		}
		if err := lab.Close(); err != nil {
			t.Error(err)
		}
	})

	h, err := lab.Host("host", netlab.HostOptions{})
	if err != nil {
		t.Fatal(err)
	}
	e := &realEngine{t, h}
	// A process inside gives this one access to the host's files.
	inside, err := h.Start("inside", "sleep", "infinity")
	if err != nil {
		t.Fatal(err)
	}
	c := newClient(t, fmt.Sprintf("/proc/%d/root/run/docker.sock", inside.Pid()))

	w := watch(t, c)
	w.next(Event{Kind: Lost})
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}
	w.next(Event{Kind: Connected})
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}

	run := func(args ...string) string {
		t.Helper()
		return e.docker(append([]string{"run", "-d", "--stop-timeout", "1"}, append(args, "busybox", "/bin/sleep", "1000")...)...)
	}
	web := run("--name", "web", "-h", "a.weft.local", "--label", "role=web")
	w.next(Event{Started, web, Service{}})
	t.Run("inspect", func(t *testing.T) { realInspect(t, c, web) })

	for _, args := range [][]string{{"shared", "--net", "container:web"}, {"chain", "--net", "container:shared"}, {"none", "--net", "none"}, {"onhost", "--net", "host"}} {
		id := run(append([]string{"--name"}, args...)...)
		w.next(Event{Started, id, Service{}})
	}
	t.Run("target", func(t *testing.T) { realTarget(t, c) })
	t.Run("list", func(t *testing.T) {
		if got, err := c.List(t.Context()); err != nil || len(got) != 5 {
			t.Errorf("List = %+v, %v; want 5 containers", got, err)
		}
	})
	t.Run("bridge", func(t *testing.T) { realBridge(t, e, c) })
	t.Run("ambiguous", func(t *testing.T) { realAmbiguous(t, e, c) })

	e.docker("rename", "web", "www")
	w.next(Event{Renamed, web, Service{}})
	e.docker("rm", "-f", "www")
	w.next(Event{Died, web, Service{}}, Event{Removed, web, Service{}})
	e.docker("rm", "-f", "shared")
	for range 2 {
		<-w.events
	}

	if err := h.StopDocker(); err != nil {
		t.Fatal(err)
	}
	// The other containers exit with the daemon.
	for ev := range w.events {
		if ev.Kind == Lost {
			break
		}
	}

	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}
	w.next(Event{Kind: Connected})
	if got, err := c.List(t.Context()); err != nil || len(got) != 0 {
		t.Errorf("after the restart: %+v, %v", got, err)
	}
}

func realInspect(t *testing.T, c *Client, id string) {
	got, err := c.Inspect(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	if got.ID != id {
		t.Errorf("ID = %v, want %v", got.ID, id)
	}
	if got.Name != "web" {
		t.Errorf("Name = %q, want \"web\"", got.Name)
	}
	if got.Hostname != "a" {
		t.Errorf("Hostname = %q, want \"a\"", got.Hostname)
	}
	if got.Domainname != "weft.local" {
		t.Errorf("Domainname = %q, want \"weft.local\"", got.Domainname)
	}
	if !got.Running {
		t.Error("Running = false, want true")
	}
	if got.Labels["role"] != "web" {
		t.Errorf("the label role = %q, want \"web\"", got.Labels["role"])
	}
	if got.HostNetwork() {
		t.Error("HostNetwork() = true, want false")
	}
	mine, _ := os.Readlink("/proc/self/ns/net")
	if its, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", got.PID)); err != nil || its == mine {
		t.Errorf("network namespace of process %d: %s, %v", got.PID, its, err)
	}
	if hosts, err := os.ReadFile(got.HostsPath); err != nil || !bytes.Contains(hosts, []byte("a.weft.local")) {
		t.Errorf("%s = %s, %v; want it to contain a.weft.local", got.HostsPath, hosts, err)
	}

	if again, err := c.Inspect(t.Context(), id[:12]); err != nil || again.ID != id {
		t.Errorf("Inspect by short ID = %+v, %v; want %s", again, err, id)
	}
	if _, err := c.Inspect(t.Context(), "nobody"); !errors.Is(err, ErrNotFound) {
		t.Error(err)
	}
	if version, err := c.Ping(t.Context()); err != nil || !strings.HasPrefix(version, "1.") {
		t.Errorf("Ping = %s, %v; want an API version 1.x", version, err)
	}
}

func realTarget(t *testing.T, c *Client) {
	for name, want := range map[string]string{"web": "web", "shared": "web", "chain": "web", "none": "none", "onhost": "onhost"} {
		got, err := c.Target(t.Context(), name)
		if err != nil {
			t.Fatalf("%s: Target: %v", name, err)
		}
		if got.Name != want {
			t.Errorf("%s: Name = %v, want %v", name, got.Name, want)
		}
		if onHost := want == "onhost"; got.HostNetwork() != onHost {
			t.Errorf("%s: HostNetwork() = %v, want %v", name, got.HostNetwork(), onHost)
		}
		if !got.Running {
			t.Errorf("%s: Running = false, want true", name)
		}
	}
}

// realBridge queries the bridge from inside the host, as a router does right after it has created its own bridge.
func realBridge(t *testing.T, e *realEngine, c *Client) {
	err := e.Do(func() error {
		got, err := c.BridgeAddr(t.Context())
		if err == nil && (!got.Is4() || !got.IsPrivate()) {
			err = fmt.Errorf("it is %v", got)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// realAmbiguous creates containers until two IDs have the same first digit, which takes at most 17.
func realAmbiguous(t *testing.T, e *realEngine, c *Client) {
	seen := map[byte]bool{}
	for range 17 {
		id := e.docker("create", "busybox", "/bin/sleep", "1")
		if !seen[id[0]] {
			seen[id[0]] = true
			continue
		}
		if _, err := c.Inspect(t.Context(), id[:1]); !errors.Is(err, ErrAmbiguous) || !errors.Is(err, ErrNotFound) {
			t.Error(err)
		}
		return
	}
	t.Error("17 IDs with 17 first digits")
}
