package attach

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"

	"weft/api/doctor"
	"weft/docker"
)

// Doctor passes a container without a remark only if it runs and is ready.
func TestEveryDockerState(t *testing.T) {
	type health = func(*attachment)
	var (
		noCheck   health = func(*attachment) {}
		healthy   health = func(a *attachment) { a.Readiness.HealthCheck = true }
		starting  health = func(a *attachment) { a.Readiness.Pending = true }
		unhealthy health = func(a *attachment) { a.Unhealthy = true }
		stopping  health = func(a *attachment) { a.Readiness.StopBy = time.Now().Add(time.Hour) }
	)

	h := newRealHost(t)
	h.stored(onNetworks("c1", map[string]string{"weft": "10.32.0.1/12"}))
	h.Restore()
	key := dockerID("c1")

	for _, tt := range []struct {
		status    container.ContainerState
		health    health // nil: it has no process
		text, try string
	}{
		{container.StateCreated, nil, "is not running", "docker start c1"},
		{container.StateRunning, noCheck, "", ""},
		{container.StateRunning, healthy, "", ""},
		{container.StateRunning, starting, "has not passed its health check", "docker inspect"},
		{container.StateRunning, unhealthy, "fails its health check", "docker inspect"},
		{container.StateRunning, stopping, "is stopping", ""},
		{container.StatePaused, noCheck, "is paused", "docker unpause c1"},
		{container.StatePaused, unhealthy, "is paused", "docker unpause c1"},
		{container.StateRestarting, nil, "Docker is restarting it", "docker logs"},
		{container.StateRemoving, nil, "is being removed", "create it again"},
		{container.StateExited, nil, "is not running", "docker start c1"},
		{container.StateDead, nil, "is dead", "docker rm c1"},
	} {
		h.engine.status, h.engine.pids = string(tt.status), map[string]int{key: 0}
		var got doctor.Result
		if tt.health == nil {
			got.Text, got.Try = Examiner{h.Manager}.explainStopped(t.Context(), key)
			got.Try = strings.ReplaceAll(got.Try, key, "c1")
		} else {
			h.engine.pids[key] = os.Getpid()
			a := &attachment{Key: key, running: true}
			tt.health(a)
			got = a.stateGiven(h.inspectRunning(t.Context(), a)).Finding("c1")
		}

		matches := strings.Contains(got.Text, tt.text) && strings.HasPrefix(got.Try, tt.try)
		if !matches || (got.Text == "") != (tt.text == "") {
			t.Errorf("%s: got %+v, want %q and %q", tt.status, got, tt.text, tt.try)
		}
	}
}

func TestAbsentContainersAreNamed(t *testing.T) {
	h := newDataDirHost(t)
	expect := func(when string, inv docker.Inventory, want ...string) {
		t.Helper()
		if got := (Examiner{h.Manager}).absentContainers(inv); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", when, got, want)
		}
	}

	expect("with the disk", docker.Inventory{})
	h.boot("empty")
	expect("without the disk", docker.Inventory{}, "c1", "c2", "c3")
	expect("after creating c3 again", docker.Inventory{Containers: []docker.ListedContainer{{Name: "c3"}}}, "c1", "c2")
	h.bootDisk()
	expect("once the disk is back", docker.Inventory{})
}
