package attach

import (
	"net/netip"
	"testing"
)

// A reconciliation can end after the shutdown has begun. Serving a container again would replace the DNS sockets in
// which queries wait for the next router.
func TestLateReconciliationServesNoContainerAgain(t *testing.T) {
	h := newRealHost(t)
	key, addr := dockerID("c1"), pfx("10.32.7.1/24")
	h.stored(&attachment{
		Key:      key,
		Name:     "c1",
		Addrs:    []netip.Prefix{addr},
		Networks: []endpoint{{Network: "shop", ID: "e1", Addr: addr.Addr()}},
	})
	h.engine.nets = map[string]string{key: "shop"}
	h.engine.pids[key] = 0
	h.Restore()

	h.engine.pids[key] = h.process()
	h.watcher.inspectNow(t.Context(), key)
	h.driver.updateDNSServing()

	h.driver.close()
	h.driver.updateDNSServing()
	if h.dns.starts != 1 || h.dns.stops != 1 {
		t.Errorf("serving started %d times and stopped %d times; want once each", h.dns.starts, h.dns.stops)
	}
}
