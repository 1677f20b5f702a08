package router

import (
	"encoding/binary"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh"
	"weft/mesh/wire"
	"weft/peer"
)

type fakeAges struct{ received, handshake time.Time }

func (f *fakeAges) LastReceive(peer.ID) (time.Duration, bool) { return time.Since(f.received), true }
func (f *fakeAges) LastHandshake(peer.ID) (time.Duration, bool) {
	return time.Since(f.handshake), true
}

func TestReturningHostWaitsForItsTunnel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var as absences
		tunnel := &fakeAges{time.Now(), time.Now()}
		expect := func(what string, liveness mesh.Liveness, device uint64, absent bool) {
			t.Helper()
			time.Sleep(time.Second)
			const extDevice = 3 // docs/wire.md
			rec := mesh.Record{Ext: []wire.TLV{{Type: extDevice, Value: binary.BigEndian.AppendUint64(nil, device)}}}
			if got := as.updateAbsence(mesh.Host{Liveness: liveness, Record: rec}, tunnel); got != absent {
				t.Errorf("%s: absent = %v, want %v", what, got, absent)
			}
			time.Sleep(time.Second)
		}

		expect("never away", mesh.Alive, 1, false)
		expect("a new device while it stayed alive", mesh.Alive, 2, false)

		expect("partitioned", mesh.Failed, 2, true)
		expect("alive according to gossip", mesh.Alive, 2, true)
		tunnel.received = time.Now()
		expect("heard on the old session", mesh.Alive, 2, false)

		expect("stopped", mesh.Stopped, 2, true)
		tunnel.received = time.Now()
		expect("relaunched, with a late packet from the old device", mesh.Alive, 3, true)
		tunnel.handshake = time.Now()
		expect("a session with the new device", mesh.Alive, 3, false)

		expect("failed", mesh.Failed, 3, true)
		time.Sleep(time.Hour)
		expect("back without a path", mesh.Alive, 4, true)
		time.Sleep(maxReturnDelay)
		expect("still without a path", mesh.Alive, 4, false)
	})
}
