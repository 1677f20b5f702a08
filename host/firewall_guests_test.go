package host

import (
	"fmt"
	"testing"
)

// guestsOn creates a bridge without an address, and a guest on it for each address.
func (h *testHost) guestsOn(bridge string, addrs ...string) (guests []*space) {
	h.t.Helper()
	if _, err := h.try("sh", "-c", "echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables"); err != nil {
		withoutBridgeNetfilter(h.t, err)
	}

	h.sh("ip link add " + bridge + " up type bridge")
	for i, addr := range addrs {
		guest := newSpace(h.t)
		h.sh(fmt.Sprintf("ip link add tap%d master %s up type veth peer eth0 netns %s", i, bridge, guest.path()))
		guest.sh("ip addr add " + addr + " dev eth0; ip link set eth0 up")
		guest.echo(9)
		guests = append(guests, guest)
	}
	return guests
}

func TestGuestsOfAnotherBridge(t *testing.T) {
	t.Run("keep their traffic", func(t *testing.T) {
		h := newTestHost(t)
		guests := h.guestsOn("vmbr1", "10.40.0.1/24", "10.40.0.2/24")
		h.apply()
		guests[0].reaches("10.40.0.2:9")
	})

	t.Run("do not reach the address of a local container", func(t *testing.T) {
		h := newTestHost(t)
		guests := h.guestsOn("podman0", "10.40.0.1/24", "10.40.0.2/24")
		h.apply()
		guests[0].reaches("10.40.0.2:9")
		h.container("a", "10.40.0.2/12")
		guests[0].misses("10.40.0.2:9")
	})

	t.Run("use no mesh address on Docker's bridges", func(t *testing.T) {
		h := newTestHost(t)
		guests := h.guestsOn("docker_gwbridge", "10.40.0.1/24", "10.40.0.2/24")
		guests[0].reaches("10.40.0.2:9")
		h.apply()
		guests[0].misses("10.40.0.2:9")
	})
}
