package attach

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/ipam"
)

// withAddress returns a host with a container, c, that has an address.
func withAddress(t *testing.T) (*testHost, ipam.Allocation) {
	t.Helper()
	h := joined(t)
	al, err := h.allocate("c", "10.32.0.0/12")
	if err != nil {
		t.Fatal(err)
	}
	h.store.txData.attached["c"] = &attachment{Key: "c", running: true}
	h.store.txData.attached["c"].addAddr(al.Addr, false)
	return h, al
}

// A failed call releases the addresses that it obtained, except one that the container already had, even if that was
// requested again with another prefix length.
func TestRollbackKeepsAddressesInUse(t *testing.T) {
	h, al := withAddress(t)
	again, err := h.claim("c", al.Addr.Addr().String()+"/24")
	if err != nil {
		t.Fatal(err)
	}
	other, err := h.allocate("d", "10.32.0.0/12")
	if err != nil {
		t.Fatal(err)
	}

	h.releaseUnused([]ipam.Allocation{again, other})
	if got, err := h.allocate("c", "10.32.0.0/12"); err != nil || got.Addr != al.Addr {
		t.Errorf("after a failed claim of %v, the container with %v got %v, %v", again.Addr, al.Addr, got.Addr, err)
	}
	// The container c has its address, and d has none.
	h.allocatorAgrees()
}

// A detach may free an address after it was obtained and before the container is locked.
func TestConcurrentlyFreedAddressIsNotAttached(t *testing.T) {
	h, al := withAddress(t)
	stillHas := func(got []ipam.Allocation) error {
		return h.store.withErr(func(tx *storeTx) error { return h.checkStillAllocated(tx, "c", got) })
	}
	if err := stillHas([]ipam.Allocation{al}); err != nil {
		t.Fatal(err)
	}

	h.space.Free("c", al.Addr.Addr())
	if err := stillHas([]ipam.Allocation{al}); err == nil {
		t.Error("an address that was freed counts as the container's")
	}

	if _, err := h.space.BeginReset(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	if err := stillHas(nil); err == nil || !strings.Contains(err.Error(), "is being reset") {
		t.Errorf("checkStillAllocated during a reset = %v, want \"is being reset\"", err)
	}
}

// A container does not get its addresses in the range back while they may belong to another host.
func TestNoReattachWhileStateMayBeStale(t *testing.T) {
	// The peer may have declared this host dead.
	h := joined(t, "host2")
	stale := h.space.CheckConfirmed()
	if err := h.wireAndStore(&attachment{Key: "c", NetNS: "/nowhere", Addrs: []netip.Prefix{pfx("10.32.0.1/12")}}); stale == nil || !errors.Is(err, stale) {
		t.Errorf("with possibly stale state (%v), the container was connected: %v", stale, err)
	}
}

// Each write waits for the disk.
func TestAttachWritesItsRecordOnce(t *testing.T) {
	h := newRealHost(t)
	c1 := dockerID("c1")
	h.engine.pids[c1] = h.process()
	writes := func(f func() error) uint64 {
		t.Helper()
		before, err := h.file.Sequence()
		if err == nil {
			err = f()
		}
		after, aerr := h.file.Sequence()
		if err != nil || aerr != nil {
			t.Fatalf("the operation returned %v, and Sequence %v; want no errors", err, aerr)
		}
		return after - before
	}
	attach := func() error { _, err := h.Attach(t.Context(), Request{Container: c1}); return err }

	if n := writes(attach); n != 1 {
		t.Errorf("an attach caused %d state writes, want 1", n)
	}
	if n := writes(attach); n != 0 {
		t.Errorf("repeating the request caused %d state writes, want 0", n)
	}
	if n := writes(func() error { h.watcher.inspectNow(t.Context(), c1); return nil }); n != 0 {
		t.Errorf("a Docker event without a change caused %d state writes, want 0", n)
	}
	h.says("c1[10.32.0.1/12]")
}

// withoutEngineTimeout turns waiting for an unresponsive Docker into a hang, which no slow machine
// can imitate.
func withoutEngineTimeout(t *testing.T) {
	was := dockerTimeout
	dockerTimeout = 24 * time.Hour
	t.Cleanup(func() { dockerTimeout = was })
}

// While the router holds a container's lock and queries Docker, Docker may call the driver about the same container,
// and respond only afterwards.
func TestDockerCallsDriverDuringAttach(t *testing.T) {
	withoutEngineTimeout(t)
	h := newRealHost(t)
	c1 := dockerID("c1")
	pid := h.process()
	h.engine.set(c1, c1, pid)

	done := make(chan error, 1)
	go func() {
		req := attachRequest{Container: c1}
		found, unlock, err := h.lockAndResolve(t.Context(), t.Context(), c1, req)
		if err == nil && found.Key != c1 {
			err = errors.New("found " + found.Key)
		}
		if err == nil {
			unlock()
		}
		done <- err
	}()
	until(t, "the engine is asked", func() bool {
		unlock, ok := h.keyLocks.Try(c1)
		if ok {
			unlock()
		}
		return !ok
	})

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	unlock, err := h.DockerDriver().lockForDriver(ctx, c1)
	if err != nil {
		t.Fatalf("Docker's call waits for the request to Docker: %v", err)
	}

	h.engine.set("", c1, pid)
	unlock()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
