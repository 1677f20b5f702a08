package attach

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"weft/router/addrspace"
)

// A container may add addresses to its own interface, such as link-local ones in 169.254/16. They are not weft's, so
// the next router neither adopts them nor takes them away from their owners.
func TestForeignAddressesAreNotAdopted(t *testing.T) {
	for _, foreign := range []string{"8.8.8.8/32", "169.254.7.7/16", "169.1.2.3/8", "10.32.0.9/12", "10.32.0.10/12"} {
		for _, stale := range []bool{false, true} {
			// weft may have allocated a valid address and lost the record.
			if stale && addrspace.CheckAddress(pfx(foreign)) == nil {
				continue
			}

			t.Run(fmt.Sprintf("%s/%v", strings.ReplaceAll(foreign, "/", "_"), stale), func(t *testing.T) {
				h := newRealHost(t)
				c1, c2 := dockerID("c1"), dockerID("c2")
				pid := h.process()
				h.engine.pids[c1], h.engine.pids[c2] = pid, 0
				if _, err := h.Attach(t.Context(), Request{Container: c1}); err != nil {
					t.Fatal(err)
				}
				h.stored(&attachment{Key: c2, Name: "c2", Addrs: []netip.Prefix{pfx("10.32.0.9/12")}})
				h.within(pid, "ip", "addr", "add", foreign, "dev", "ethwe")

				h.restart(func() {
					if stale {
						h.loseMark()
					}
				})
				h.says("c1[10.32.0.1/12] c2[10.32.0.9/12]")

				if errs := h.ApplyInterfaces(InterfaceSettings{}); len(errs) > 0 {
					t.Error(errs)
				}
				h.really("c1[10.32.0.1/12]")
			})
		}
	}
}

// A router was killed while it was rolling back a failed attach, and the address now belongs to another container.
func TestLeftoverInterfaceOfFailedAttach(t *testing.T) {
	h := newRealHost(t)
	c1, c2 := dockerID("c1"), dockerID("c2")
	h.stored(&attachment{Key: c2, Name: "c2", Addrs: []netip.Prefix{pfx("10.32.0.9/12")}})
	h.wired(c1, h.process(), "10.32.0.9/12")
	h.restart(func() {})
	h.says("c2[10.32.0.9/12]")
	h.really("")
}

// An address that was freed before the adoption succeeded is not reallocated immediately.
func TestAdoptionKeepsHolds(t *testing.T) {
	h := newRealHost(t)
	c1, c2 := dockerID("c1"), dockerID("c2")
	h.engine.pids[c1], h.engine.pids[c2] = h.process(), h.process()
	h.stored(&attachment{Key: c1, Name: "c1", Addrs: []netip.Prefix{pfx("10.32.0.1/12")}})
	h.wired(c1, h.engine.pids[c1], "10.32.0.1/12")
	h.wired(c2, h.engine.pids[c2], "10.32.0.2/12")

	h.reload(h.loseMark)
	mend := h.broken()
	h.start()
	mend()
	h.space.ConfirmAlone()
	if h.store.txData.adoptErr == nil {
		t.Fatal("the containers were adopted although the state file is not writable")
	}

	if _, err := h.Detach(t.Context(), c1, nil); err != nil {
		t.Fatal(err)
	}
	h.adoptRunning()
	h.look()
	h.says("c2[10.32.0.2/12]")
	if al, err := h.allocate("other", "10.32.0.0/12"); err != nil || al.Addr == pfx("10.32.0.1/12") {
		t.Errorf("another ID immediately got %v, %v", al, err)
	}
}

// The state is not marked as current until the containers' addresses have been adopted. Otherwise the next start would
// remove the addresses that the state lacks.
func TestNoMarkBeforeContainersAreAdopted(t *testing.T) {
	for _, loss := range []string{"mark", "state"} {
		t.Run(loss, func(t *testing.T) {
			h := newRealHost(t)
			c := dockerID("c1")
			h.engine.pids[c] = h.process()
			h.wired(c, h.engine.pids[c], "10.32.0.1/12")

			h.reload(func() {
				h.loseMark()
				if loss == "state" {
					if err := os.Remove(h.stateFile()); err != nil {
						t.Error(err)
					}
				}
			})
			mend := h.broken()
			h.start()
			mend()
			h.space.ConfirmAlone()
			if h.store.txData.adoptErr == nil {
				t.Fatal("the containers were adopted although the state file is not writable")
			}

			h.restart(func() {})
			h.says("c1[10.32.0.1/12]")

			h.space.ConfirmAlone()
			h.reload(func() {})
			if !h.file.IsAdopted() {
				t.Error("the marker does not show the state to be current")
			}
		})
	}
}
