package attach

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"weft/ipam"
)

// filesAgree checks that the files match the stored state.
func (h *testHost) filesAgree() {
	h.t.Helper()
	onDisk, err := h.store.txData.reservationFiles.readAll()
	if err != nil {
		h.t.Fatal(err)
	}
	for k, a := range h.store.txData.attached {
		if a.isReservation() && !slices.Equal(onDisk[k], a.Addrs) {
			h.t.Errorf("%s: the reservation file has %v, but the state has %v", k, onDisk[k], a.Addrs)
		}
		delete(onDisk, k)
	}
	if len(onDisk) > 0 {
		h.t.Errorf("files remain for released reservations: %v", onDisk)
	}
}

// A failed reserve or free must change nothing. Otherwise, at the next start, its file would take the address from its
// new owner, or a reservation would be forgotten.
func TestReservationWriteFailureChangesNothing(t *testing.T) {
	h := newRealHost(t)
	addr := func(s string) ipam.AddrArg { return ipam.AddrArg{Kind: ipam.ArgIP, Prefix: pfx(s)} }
	hold := func(id, a string) error { _, err := h.reserve(t.Context(), id, addr(a)); return err }
	for _, a := range []string{"10.32.0.1/12", "10.32.0.2/12"} {
		if err := hold("x", a); err != nil {
			t.Fatal(err)
		}
	}
	const before = "held:x[10.32.0.1/12 10.32.0.2/12]"

	mend := h.broken()
	if hold("y", "10.32.0.3/12") == nil || hold("x", "10.32.0.3/12") == nil {
		t.Error("a reservation succeeded although it could not be written")
	}
	for _, ip := range []netip.Addr{pfx("10.32.0.2/12").Addr(), {}} {
		if got, err := h.unreserve(t.Context(), "x", ip); err == nil {
			t.Errorf("free = %s although it could not be written, want an error", got)
		}
	}
	mend()
	h.filesAgree()

	h.restart(h.loseMark)
	h.says(before)
	h.space.ConfirmAlone()

	// A router was killed after writing the file and before writing the state.
	if err := h.store.txData.reservationFiles.write(reservationPrefix+"z", []netip.Prefix{pfx("10.32.0.4/12")}); err != nil {
		t.Fatal(err)
	}
	h.restart(func() {})
	h.says(before)
	h.filesAgree()
}

// After many concurrent calls for a few IDs, no address belongs to two IDs, and the files, the
// state and the allocator agree.
func TestConcurrentReservations(t *testing.T) {
	h := joined(t)
	one := func() netip.Prefix { return pfx(fmt.Sprintf("10.32.0.%d/12", 1+rand.IntN(5))) }

	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 60 {
				switch id := fmt.Sprint("id", rand.IntN(3)); rand.IntN(4) {
				case 0:
					_, _ = h.reserve(t.Context(), id, ipam.AddrArg{Kind: ipam.ArgDefault})
				case 1:
					_, _ = h.reserve(t.Context(), id, ipam.AddrArg{Kind: ipam.ArgIP, Prefix: one()})
				case 2:
					_, _ = h.unreserve(t.Context(), id, netip.Addr{})
				case 3:
					_, _ = h.unreserve(t.Context(), id, one().Addr())
				}
			}
		})
	}
	wg.Wait()

	h.filesAgree()
	user := map[netip.Addr]string{}
	for k, a := range h.store.txData.attached {
		for _, p := range a.Addrs {
			if by := user[p.Addr()]; by != "" {
				t.Errorf("%v was allocated to both %s and %s", p, by, k)
			}
			user[p.Addr()] = k
		}
	}
	h.allocatorAgrees()
}
