package mesh

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/secret"
)

func withCheckpoints(o *Options) { o.Features |= FeatureCheckpoint }

// A member without FeatureCheckpoint is shut out, even after a restart, until it is upgraded.
func TestOutdatedHostStaysOut(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, old := w.box("host1"), w.box("old")
		a.found(withCheckpoints)
		old.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, old) })

		if err := a.mesh.RequireCheckpoints(); err != nil {
			t.Fatal(err)
		}
		if got := a.sees(old); got != Evicted {
			t.Fatalf("the outdated host is %v", got)
		}

		a.kill()
		old.kill()
		a.launch(withCheckpoints)
		old.join(a)
		refused := func(to Target) bool { return to.Reason == WrongSecret && strings.Contains(to.Err, "upgrade it") }
		w.within(time.Minute, "the refusal", func() bool { return slices.ContainsFunc(old.mesh.Targets(), refused) })

		old.kill()
		old.launch(withCheckpoints)
		w.within(time.Minute, "the upgraded host", func() bool { return oneMesh(a, old) })
	})
}

// A host that is shut out misses a rotation, and dials no member after its upgrade. It returns anyway.
func TestUpgradedHostIsDialled(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, old := w.box("host1"), w.box("old")
		a.found(withCheckpoints)
		old.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, old) })

		old.kill()
		if err := a.mesh.RequireCheckpoints(); err != nil {
			t.Fatal(err)
		}
		a.replace()
		advance(5 * time.Minute)

		old.launch(withCheckpoints, func(o *Options) { o.Discovery = false })
		w.within(5*time.Minute, "the upgraded host", func() bool { return oneMesh(a, old) && haveSecret(1, a, old) })
	})
}

// Earlier releases read the stored Genesis with ParseGenesis, and do not start if that fails.
func TestRequireCheckpointsIsDurable(t *testing.T) {
	m := quietMesh(t, secret.New())
	if m.RequireCheckpoints() == nil {
		t.Error("a host without a mesh requires checkpoints")
	}

	genesis := Genesis{Creator: m.id, Nonce: CheckpointNonce(1)}
	if err := m.bootstrapper.setGenesis(genesis); err != nil {
		t.Fatal(err)
	}
	d := m.opts.Store.(*disk)
	d.fail = errors.New("no space left")
	if m.RequireCheckpoints() == nil {
		t.Error("a failed write is not reported")
	}

	d.fail = nil
	if err := m.RequireCheckpoints(); err != nil {
		t.Fatal(err)
	}
	if _, err := ParseGenesis(d.buckets[bucketMesh][keyGenesis]); err == nil {
		t.Error("an earlier release can open the state")
	}

	again, err := New(m.opts)
	if err != nil {
		t.Fatal(err)
	}
	if got := again.State().Genesis; got != genesis {
		t.Errorf("after a restart, the mesh is %v, want %v", got, genesis)
	}
}
