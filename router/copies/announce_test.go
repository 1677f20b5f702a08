package copies

import (
	"errors"
	"slices"
	"testing"

	"weft/docker"
	"weft/mesh"
	"weft/router/payload"
	"weft/router/replicated"
)

// runs017 makes a host store and announce one copy, as release 0.17.0 does. Its data is in a directory, which that
// release does not count as state.
func (h *testHost) runs017(container, role string) {
	registry := new(replicated.Registry)
	replicated.Register(registry, copyKind, func() []payload.Copy {
		return []payload.Copy{{Service: "shop/db", Container: container, Role: role}}
	})
	if err := registry.Publish(h); err != nil {
		h.t.Fatal(err)
	}
	h.storeRecords([]byte(`{"` + container + `": {"Service": "shop/db", "Container": "` + container + `", "Role": "` + role + `"}}`))
}

// upgrade starts this release as the router does, and calls check for each part of its oplog that a peer may have.
func (h *testHost) upgrade(check func()) {
	before := len(h.logs[h.self.ID])
	h.dockerErr = docker.ErrUnavailable
	h.restartRouter()
	if err := errors.Join(h.Update(h.State(), []mesh.Host{h.other.self}), h.registry.Publish(h)); err != nil {
		h.t.Fatal(err)
	}

	log := h.logs[h.self.ID]
	for n := before; n <= len(log); n++ {
		h.logs[h.self.ID] = log[:n]
		check()
	}
}

func TestCopyStaysSupersededDuringUpgrades(t *testing.T) {
	for _, order := range []string{"the home first", "the copy first", "after a rollback"} {
		home, outdated := newHosts(t)
		if order == "after a rollback" {
			// Its oplog keeps this claim, which release 0.17.0 cannot withdraw.
			outdated.promote("old")
		}
		home.runs017("new", "primary")
		outdated.runs017("old", "")

		observer, _ := newHosts(t)
		observer.logs = home.logs
		check := func() {
			if err := observer.Update(observer.State(), []mesh.Host{home.self, outdated.self}); err != nil {
				t.Fatal(err)
			}
			got := slices.Concat(observer.Superseded(home.self.ID), observer.Superseded(outdated.self.ID))
			if !slices.Equal(got, []string{"old"}) {
				t.Errorf("%s: %q are superseded, want the old copy", order, got)
			}
		}

		first, second := outdated, home
		if order == "the home first" {
			first, second = home, outdated
		}
		first.upgrade(check)
		second.upgrade(check)
	}
}
