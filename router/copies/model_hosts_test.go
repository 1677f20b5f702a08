package copies_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"weft/dev/fakecore"
	"weft/dev/oplogtest"
	"weft/docker"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
	"weft/router/copies"
	"weft/router/core"
	"weft/router/replicated"
)

// This file connects the hosts of TestModel to the package. No other part of the model calls it.

var modelService = docker.Service{Project: "shop", Name: "db"}

// memoryStore is a state file.
type memoryStore map[[2]string][]byte

func (s memoryStore) Load(bucket string) (map[string][]byte, error) {
	found := map[string][]byte{}
	for key, value := range s {
		if key[0] == bucket {
			found[key[1]] = value
		}
	}
	return found, nil
}

func (s memoryStore) Apply(bucket string, put map[string][]byte, del []string) error {
	for key, value := range put {
		s[[2]string{bucket, key}] = value
	}
	for _, key := range del {
		delete(s, [2]string{bucket, key})
	}
	return nil
}

// router is the state that `weft reset` deletes, and the Tracker that runs on it.
type router struct {
	self     mesh.Host
	signer   *oplogtest.Signer
	dir      string
	file     memoryStore
	logs     map[peer.ID][]oplog.Entry // what it has heard, and its own
	registry *replicated.Registry
	tracker  *copies.Tracker
	changed  bool // the Tracker has requested a reconciliation
}

// join gives the host a new identity and an empty state directory. Its router is not running yet.
func (h *host) join() {
	dir, err := os.MkdirTemp(h.w.dir, h.name)
	h.w.must(err)

	const featuresExtension = 16
	features := binary.LittleEndian.AppendUint64(nil, uint64(mesh.FeatureRelease017))
	record := mesh.Record{Nickname: h.name, Ext: []wire.TLV{{Type: featuresExtension, Value: features}}}
	signer := oplogtest.New(h.w.outer, secret.New())
	h.router = router{
		self:   mesh.Host{ID: signer.ID.ID(), Record: record},
		signer: signer,
		dir:    dir,
		file:   memoryStore{},
		logs:   map[peer.ID][]oplog.Entry{},
	}
}

// startRouter starts a router that has not asked Docker yet.
func (h *host) startRouter(isNewcomer bool) {
	var err error
	h.registry = new(replicated.Registry)
	h.tracker, err = copies.New(h.registry, copies.Options{
		Docker:   h,
		File:     h.file,
		Dir:      h.dir,
		Newcomer: isNewcomer,
		Log:      slog.New(slog.DiscardHandler),
		Attached: h,
		Loops:    &fakecore.Loops{OnChange: func(core.Cause) { h.changed = true }},
		Now:      h.now,
	})
	h.w.must(err)
	h.reconcile()
}

// now returns the host's wall clock, which advances with each reading on any host.
func (h *host) now() time.Time {
	h.w.clock = h.w.clock.Add(time.Second)
	return h.w.clock.Add(h.clockError)
}

// reconcile runs reconciliations for as long as the Tracker requests them.
func (h *host) reconcile() {
	var members []mesh.Host
	for _, other := range h.w.hosts {
		if other != h {
			member := other.self
			member.Liveness = mesh.Failed
			if h.w.linked(h, other) {
				member.Liveness = mesh.Alive
			}
			members = append(members, member)
		}
	}

	for range 10 {
		h.changed = false
		h.w.must(errors.Join(h.registry.Publish(h), h.tracker.Update(h.State(), members)))
		if !h.changed {
			return
		}
	}
	h.w.t.Fatalf("%s requests reconciliations without end", h.name)
}

// dockerEvent tells the router that the service's containers have changed.
func (h *host) dockerEvent() {
	h.w.must(h.tracker.Refresh(h.w.t.Context(), modelService))
	h.reconcile()
}

// checkStart does what the Docker driver does, which asks only about a container that has never run.
func (h *host) checkStart() error {
	if !h.container.New {
		return nil
	}
	return h.tracker.CheckStart(*h.container)
}

// forcePromotion runs `weft promote --force`.
func (h *host) forcePromotion() {
	_, err := h.tracker.Promote(h.w.t.Context(), []string{h.container.Name}, nil)
	h.w.must(err)
	h.reconcile()
}

// withholds reports whether h withholds the name of the container on owner.
func (h *host) withholds(owner *host) bool {
	return slices.Contains(h.tracker.Superseded(owner.self.ID), owner.container.ID)
}

// create replaces the host's container with one that has never run.
func (h *host) create(label string) {
	h.w.created++
	h.container = &docker.ServiceContainer{
		ID:        fmt.Sprintf("%012d", h.w.created),
		Name:      "shop-db-1",
		Endpoints: []docker.Endpoint{{Network: "shop_default"}},
		Service:   modelService,
		Labels:    map[string]string{"weft.copy": label},
		New:       true,
		Data:      []string{h.w.mount},
	}
	h.hasVolume = true
	h.dockerEvent()
}

// The following methods make a host the Tracker's Docker and its oplog.

func (h *host) ServiceContainers(context.Context, docker.Service) ([]docker.ServiceContainer, error) {
	if h.container == nil || h.unmounted {
		return nil, nil
	}
	return []docker.ServiceContainer{*h.container}, nil
}

func (h *host) KeepsData(context.Context, string) bool { return h.hasVolume || h.w.mount == directory }

func (h *host) State() *mesh.State {
	self := h.self
	self.Self = true
	return &mesh.State{Self: self.ID, Hosts: []mesh.Host{self}, Logs: maps.Clone(h.logs)}
}

func (h *host) Append(drafts ...oplog.Draft) ([]oplog.Entry, error) {
	for _, d := range drafts {
		log := slices.Clip(h.logs[h.self.ID])
		h.logs[h.self.ID] = append(log, h.signer.EntryAt(h.w.outer, 1, uint64(len(log)+2), d.Kind, d.Payload))
	}
	return nil, nil
}

func (h *host) OnMesh(docker.Endpoint) bool { return true }

func (h *host) IsAbsent(id string) bool {
	return h.unmounted && h.container != nil && h.container.ID == id
}
