package addrspace

import (
	"testing"
	"testing/synctest"
	"time"

	"weft/router/payload"
)

// The reconciler may let reserves wait, but not the space that a container has asked for.
func TestOnlyAnAskIsUrgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		donor, recipient := f.first, f.join(0)
		time.Sleep(time.Minute)
		request := func(method, subnet string) {
			body := payload.EncodePrefix(pfx(subnet))
			if _, err := donor.Handle(t.Context(), recipient.opts.ID, method, body); err != nil {
				t.Fatal(err)
			}
		}

		request(methodReserve, "10.32.6.0/24")
		if donor.WasJustAsked() {
			t.Error("a reserve is urgent")
		}
		request(methodAsk, "10.32.5.0/28")
		if !donor.WasJustAsked() {
			t.Error("an ask is not urgent")
		}
		time.Sleep(time.Second)
		if donor.WasJustAsked() {
			t.Error("an ask is still urgent after a second")
		}
	})
}
