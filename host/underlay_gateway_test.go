package host

import (
	"fmt"
	"testing"

	"weft/host/underlay"
)

func TestGateway(t *testing.T) {
	h := newTestHost(t)
	check := func(change, want string) {
		t.Helper()
		h.sh(change)
		h.in(func() {
			own, gateway := underlay.DefaultGateway()
			if got := fmt.Sprint(own, " ", gateway); got != want {
				t.Errorf("after %q: %s, want %s", change, got, want)
			}
		})
	}

	const none = "invalid IP invalid IP"
	check("for i in 1 2; do ip link add eth$i type bridge; ip link set eth$i up; ip addr add 192.168.$i.5/24 dev eth$i; done", none)
	check("ip route add default via 192.168.1.1 metric 200", "192.168.1.5 192.168.1.1")
	check("ip route add default via 192.168.2.1 metric 100", "192.168.2.5 192.168.2.1")
	check("ip route add default dev eth1 metric 50", none) // this route has no gateway
}
