package copies

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/api"
	"weft/docker"
	"weft/mesh"
)

// roles returns the copies that a host reports, as in "host1:home host2:superseded".
func (h *testHost) roles() string {
	var words []string
	for _, c := range h.Report() {
		words = append(words, c.Nickname+":"+c.Role)
	}
	return strings.Join(words, " ")
}

// expectRoles checks that both hosts report the same copies.
func (h *testHost) expectRoles(want string) {
	h.t.Helper()
	h.settle()
	for _, each := range []*testHost{h, h.other} {
		if got := each.roles(); got != want {
			h.t.Errorf("%s reports %q, want %q", each.self.Record.Nickname, got, want)
		}
	}
}

func TestRefusedPromotionChangesNothing(t *testing.T) {
	queue, replica, onBridge := db("queue", ""), db("replica", "replica"), db("bridged", "")
	queue.Service.Name, replica.Service.Name, onBridge.Service.Name = "queue", "cache", "local"
	onBridge.Endpoints = []docker.Endpoint{{Network: "bridge"}}
	web := db("web", "")
	web.Service.Name, web.Data = "web", nil
	isLive := func(host mesh.Host, container string) bool {
		return host.Record.Nickname == "host1" && container == "one"
	}

	for container, want := range map[string]string{
		"two":     "shop/db is running on host1",
		"missing": "no container missing",
		"replica": "is labelled weft.copy=replica",
		"bridged": "is on no weft network",
		"web":     "has no writable volume or directory",
	} {
		host1, host2 := newHosts(t)
		host1.has(db("one", ""))
		host2.containers = []docker.ServiceContainer{db("two", ""), queue, replica, onBridge, web}

		_, err := host2.Promote(t.Context(), []string{"queue", container}, isLive)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("promoting %s returns %v, want %q", container, err, want)
		}
		host1.expectRoles("host1:home")
	}
}

// A promotion of a service without state would take the name from copies that no host has announced.
func TestOnlyServicesWithStateArePromoted(t *testing.T) {
	bare := func(name, role string) docker.ServiceContainer {
		c := db(name, role)
		c.Data = nil
		return c
	}
	sidecar := db("side", "")
	sidecar.Service.Name, sidecar.NetworkOf, sidecar.Endpoints = "side", "two", nil

	type containers = []docker.ServiceContainer
	for name, tt := range map[string]struct {
		there    docker.ServiceContainer
		here     containers
		promoted bool
	}{
		"no copy has state":        {bare("one", ""), containers{bare("two", "")}, false},
		"the other is a replica":   {db("one", "replica"), containers{bare("two", "")}, false},
		"only the other has state": {db("one", ""), containers{bare("two", "")}, true},
		"only this one has state":  {bare("one", ""), containers{db("two", "")}, true},
		"its sidecar has state":    {bare("one", ""), containers{bare("two", ""), sidecar}, true},
		"it is labelled primary":   {bare("one", ""), containers{bare("two", "primary")}, true},
	} {
		host1, host2 := newHosts(t)
		host1.has(tt.there)
		host2.containers = tt.here

		if _, err := host2.Promote(t.Context(), []string{"two"}, nil); (err == nil) != tt.promoted {
			t.Errorf("%s: got %v, want promoted = %v", name, err, tt.promoted)
		}
	}
}

func TestPromoteSeveralServices(t *testing.T) {
	host1, host2 := newHosts(t)
	host1.has(db("one", ""))
	queue, sidecar := db("queue", ""), db("side", "")
	queue.Service.Name, sidecar.Service.Name, sidecar.NetworkOf, sidecar.Endpoints = "queue", "side", "two", nil
	host2.containers = []docker.ServiceContainer{db("two", ""), queue, sidecar}

	isLive := func(mesh.Host, string) bool { return false }
	done, err := host2.Promote(t.Context(), []string{"side", "two", "queue"}, isLive)
	if err != nil || len(done) != 2 {
		t.Fatalf("got %+v, %v, want two services", done, err)
	}
	if done[0].Service != "shop/db" || !slices.Equal(done[0].Superseded, []string{"host1"}) || len(done[1].Superseded) > 0 {
		t.Errorf("got %+v, want only shop/db superseded, on host1", done)
	}

	if host2.IsPublished(host2.State()) {
		t.Error("the promotion counts as published before the oplog has it")
	}
	host2.expectRoles("host1:superseded host2:home host2:home")
	if !host2.IsPublished(host2.State()) {
		t.Error("the promotion does not count as published")
	}
}

func TestLaterPromotionWinsDespiteItsClock(t *testing.T) {
	host1, host2 := newHosts(t)
	host1.promote("one")
	host2.opts.Now = func() time.Time { return time.Unix(0, 0) }
	host2.promote("two")
	host1.expectRoles("host1:superseded host2:home")
}

// A promotion that has reported an error must not take effect later, from the file that it did write.
func TestPromotionThatCannotBeStored(t *testing.T) {
	host1, host2 := newHosts(t)
	host1.has(db("one", ""))
	store := &flakyStore{Store: host2.file, err: errors.New("I/O error")}
	host2.opts.File, host2.containers = store, []docker.ServiceContainer{db("two", "")}
	if _, err := host2.Promote(t.Context(), []string{"two"}, nil); !errors.Is(err, store.err) {
		t.Errorf("Promote = %v, want %v", err, store.err)
	}

	store.err = nil
	host2.expectRoles("host1:home")
	host2.restartRouter()
	host2.expectRoles("host1:home")
}

func TestWhoIsOfferedTheLabel(t *testing.T) {
	running := func(name string) docker.ServiceContainer {
		c := db(name, "")
		c.Running = true
		return c
	}
	failover := func(host1, host2 *testHost) {
		host2.has(running("two"))
		host1.promote("one")
	}

	for title, tt := range map[string]struct {
		before  func(host1, host2 *testHost)
		offered bool
	}{
		"a later start": {offered: true, before: func(host1, host2 *testHost) {
			host1.has(db("one", ""))
			host2.has(running("two"))
		}},
		"a later start, once the home is a replica": {offered: true, before: func(host1, host2 *testHost) {
			host1.has(db("one", ""))
			host2.has(running("two"))
			_ = host1.up(db("three", "replica"))
		}},
		"after a promotion": {before: failover},
		"after a promotion, once the home has started afresh": {before: func(host1, host2 *testHost) {
			failover(host1, host2)
			host1.deleteAll()
			host1.has(db("three", ""))
			host2.restartRouter()
			host2.settle()
		}},
	} {
		t.Run(title, func(t *testing.T) {
			host1, host2 := newHosts(t)
			tt.before(host1, host2)
			notices := host2.Notices()
			if len(notices) != 1 || len(host1.Notices()) > 0 {
				t.Fatalf("the notices are %v and %v, want one on host2", host1.Notices(), notices)
			}

			for _, text := range []string{notices[0].String(), api.Describe(host2.up(db("new", "")))} {
				if strings.Contains(text, "replica") != tt.offered || !strings.Contains(text, "`weft promote ") {
					t.Errorf("got %q, want the command, and the label: %v", text, tt.offered)
				}
			}
		})
	}
}
