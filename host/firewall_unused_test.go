package host

import (
	"errors"
	"net/netip"
	"os"
	"syscall"
	"testing"
)

// The host that creates a new mesh owns the addresses of the other hosts' running containers for a moment.
func TestEstablishedConnectionSurvivesUnusedAddress(t *testing.T) {
	t.Parallel()
	h1, h2 := newTestHost(t), newTestHost(t)
	h2.c.Control = testControl.Next()
	join(t, h1.tunnel(), h2.tunnel())
	h1.apply()
	h2.apply()
	client := h1.container("client", "10.32.0.1/12")
	h2.container("server", "10.32.1.1/12").identify("server")
	conn, err := client.connect("tcp", "10.32.1.1")
	if err != nil {
		t.Fatal(err)
	}

	h1.c.OwnedPrefixes = h1.c.MeshPrefixes
	h1.apply()
	if _, err := conn.Write([]byte("?")); err != nil {
		t.Fatal(err)
	}
	// This refusal follows the one of that segment.
	if _, err := client.dial("tcp", "10.32.1.1:80", patience); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new connection: %v, want a reset", err)
	}

	h1.c.OwnedPrefixes = nil
	h1.apply()
	if _, err := who(conn); err != nil {
		t.Errorf("the established connection: %v", err)
	}
}

// A VPN whose table has a default route captures what the host sends, but not the resets for its containers.
func TestResetsAvoidVPN(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.lan()
	h.tunnel()
	h.c.OwnedPrefixes = parsePrefixes("10.32.0.0/24")
	h.apply()
	client := h.container("client", "10.32.0.1/12")
	h.sh("ip route add default via 192.0.2.2 table 52; ip rule add pref 5270 lookup 52")

	if _, err := client.dial("tcp", "10.32.0.77:80", patience); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial an unused address: %v, want a reset", err)
	}
}

// A stopped host may use the range for another network, which its sets do not know.
func TestStoppedHostSendsItsOwnResets(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	lan := h.lan()
	h.c.OwnedPrefixes = parsePrefixes("10.32.0.0/16")
	h.apply()
	h.must(h.h.Stop)
	h.sh("ip addr add 10.32.5.1/24 dev lan0")
	lan.sh("ip addr add 10.32.5.2/24 dev eth0")

	if _, err := lan.dial("tcp", "10.32.5.1:9", patience); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial a closed port of the host: %v, want a reset", err)
	}
}

// A LAN inside this host's part of the range still gets the host's own resets.
func TestOverlappingLANGetsItsOwnResets(t *testing.T) {
	t.Parallel()
	l := newErrorLab(t, func(h *testHost) { h.c.OwnedPrefixes = parsePrefixes("10.32.0.0/16") })

	if _, err := l.lan.dial("tcp", "10.32.5.1:9", patience); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial a closed port of the host: %v, want a reset", err)
	}
}

func TestStoppedContainerAnswersOnlyItsSenders(t *testing.T) {
	t.Parallel()
	h1, h2 := newTestHost(t), newTestHost(t)
	h1.c.OwnedPrefixes, h2.c.OwnedPrefixes = parsePrefixes("10.32.0.0/24"), parsePrefixes("10.32.1.0/24")
	h2.c.Control = testControl.Next()
	join(t, h1.tunnel(), h2.tunnel())
	h1.apply()
	h2.apply()
	clients := map[string]*space{
		"10.32.0.1/32": h1.container("local", "10.32.0.1/12"),
		"10.32.1.1/32": h2.container("remote", "10.32.1.1/12"),
	}

	const stopped = "10.32.0.9:80"
	for admitted := range clients {
		h1.c.Stopped = map[netip.Addr][]netip.Prefix{netip.MustParseAddr("10.32.0.9"): parsePrefixes(admitted)}
		h1.apply()
		for addr, client := range clients {
			if addr == admitted {
				client.wantHostUnreachable(stopped)
				continue
			}

			_, err := client.dial("tcp", stopped, moment)
			if udpErr := client.errorForDatagram(stopped, moment); !os.IsTimeout(err) || !os.IsTimeout(udpErr) {
				t.Errorf("%s gets %v for TCP and %v for UDP, want silence", addr, err, udpErr)
			}
		}
	}
}
