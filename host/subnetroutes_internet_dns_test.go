package host

import (
	"net/netip"
	"testing"

	"weft/internal/socketstore"
)

func TestDialThroughExit(t *testing.T) {
	t.Parallel()
	l := newExitLab(t)
	const secondLink = "ip link add eth1 up type veth peer name end; ip link set end up; ip addr add 172.20.0.2/24 dev eth1"
	l.mail.sh(secondLink)
	bridged := l.home.containerWithExit("bridged", "10.32.8.2/24")
	bridged.sh(secondLink + "; ip route add default via 172.20.0.1")

	intercept := func(s *space) (i *Interception) {
		l.home.must(func() (err error) {
			i, err = l.home.h.InterceptDNS(s.path(), socketstore.New(nil))
			return err
		})
		t.Cleanup(func() { i.Close() })
		return i
	}
	mail := intercept(l.mail)

	t.Run("public server", func(t *testing.T) {
		conn, err := mail.DialThroughExit(t.Context(), "udp", l.server.at)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		conn.Write([]byte("hello"))
		if !l.server.next(patience).IsValid() {
			t.Error("nothing arrives behind the exit node")
		}
	})

	// Connecting a UDP socket sends nothing.
	for _, c := range []struct {
		name   string
		from   *Interception
		server string
	}{
		{"container without an exit", intercept(l.home.container("db", "10.32.9.1/24")), exitServer},
		{"container with another default route", intercept(bridged), exitServer},
		{"server on another network", mail, "172.20.0.1:53"},
		{"server on the mesh", mail, "10.32.8.2:53"},
		{"resolver of Docker", mail, "127.0.0.11:53"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if conn, err := c.from.DialThroughExit(t.Context(), "udp", netip.MustParseAddrPort(c.server)); err == nil {
				conn.Close()
				t.Errorf("connected to %s, want an error", c.server)
			}
		})
	}
}
