package tunnel

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"weft/peer"
)

func TestIdlePathIsProbedOnEnteringAndLeavingARelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMTUMesh(1, 1420)
		status := &m.status[0]

		for _, step := range []struct {
			name     string
			endpoint string
			mtu      int
			probed   bool
		}{
			{"direct", "192.0.2.1:6783", 1420, false},
			{"relayed", "127.0.0.1:40000", 1328, true},
			{"direct again", "192.0.2.1:6783", 1420, true},
			{"another direct path", "192.0.2.9:6783", 1420, false},
			{"relayed again", "127.0.0.1:40000", 1328, true},
		} {
			probes := 0
			m.carries = func(_ context.Context, _, _ netip.Addr, size int) (bool, error) {
				probes++
				status.TxBytes += 2 * int64(size) // the probe, and the reply to the peer's probe
				return size <= step.mtu, nil
			}
			poll := func(times int) {
				for range times {
					status.LastHandshake = time.Now()
					m.recordStatuses(time.Now(), m.status)
					m.measurePaths(t.Context(), &m.wg, m.status)
					m.wg.Wait()
					time.Sleep(time.Second)
				}
			}

			status.Endpoint = netip.MustParseAddrPort(step.endpoint)
			poll(1)
			if mtu := m.MTU(peer.Key{1}, 1420); mtu != step.mtu || (probes > 0) != step.probed {
				t.Errorf("%s: MTU %d after %d probes; want %d, and probes: %v", step.name, mtu, probes, step.mtu, step.probed)
			}

			// The search counts as traffic, so its result is checked.
			poll(10)
			probes = 0
			poll(1200)
			if probes > 0 {
				t.Errorf("%s: the idle path was probed %d more times", step.name, probes)
			}
		}
	})
}
