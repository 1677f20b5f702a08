package host

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path"
	"strings"
	"testing"

	"weft/internal/dualstack"
)

var testRange = dualstack.ForMesh([5]byte{0x57, 0x4e, 0x1f, 0xaa, 0x01})

// twinOf returns the IPv6 twin of an IPv4 address, with or without a port.
func twinOf(text string) string {
	if a, err := netip.ParseAddrPort(text); err == nil {
		return netip.AddrPortFrom(testRange.Addr(a.Addr()), a.Port()).String()
	}
	return testRange.Addr(netip.MustParseAddr(text)).String()
}

// enableIPv6 makes the host's next Set dual-stack.
func (h *testHost) enableIPv6() {
	h.t.Helper()
	h.sh("cd " + ipv6Conf + "all; test -e force_forwarding || echo 1 > forwarding")
	h.c.IPv6 = testRange
}

// dualStack attaches a new namespace whose addresses are all dual-stack.
func (h *testHost) dualStack(key string, addrs ...string) *space {
	h.t.Helper()
	s := newSpace(h.t)
	h.attachPort(h.dualStackPort(s, key, addrs...))
	return s
}

func (h *testHost) dualStackPort(s *space, key string, addrs ...string) Port {
	p := h.port(s, key, addrs...)
	p.IPv6, p.DefaultRoute = testRange.Subnets(p.Addrs), h.c.Node.Enabled
	return p
}

func (h *testHost) attachPort(p Port) {
	h.t.Helper()
	var err error
	if h.in(func() { _, err = h.h.Attach(p) }); err != nil {
		h.t.Fatalf("Attach %s: %v", p.Key, err)
	}
	h.c.Local = append(h.c.Local, Local{Veth: VethName(p.Key), Addrs: p.Addrs, IPv6: p.IPv6, NetNS: p.NetNS})
	h.set()
}

// dualStackPair returns two joined hosts, which own 10.32.1.0/24 and 10.32.2.0/24.
func dualStackPair(t *testing.T) (one, two *testHost) {
	t.Helper()
	one, two = newTestHost(t), newTestHost(t)
	two.c.Control = testControl.Next()
	join(t, one.tunnel(), two.tunnel())
	for i, h := range []*testHost{one, two} {
		h.enableIPv6()
		h.c.Part = prefixes(fmt.Sprintf("10.32.%d.0/24", i+1))
		h.set()
	}
	return one, two
}

func TestDualStackTraffic(t *testing.T) {
	t.Parallel()
	one, two := dualStackPair(t)
	a := one.dualStack("a", "10.32.1.2/16")
	for _, s := range []*space{
		a, one.dualStack("b", "10.32.1.3/16"), two.dualStack("c", "10.32.2.2/16"),
	} {
		s.echo(7)
		s.sink(9)
	}
	for _, to := range []string{"10.32.1.2", "10.32.1.3", "10.32.2.2"} {
		a.reaches(to + ":7")
		a.reaches(twinOf(to + ":7"))
		if err := a.pour(twinOf(to+":9"), 200_000); err != nil {
			t.Errorf("TCP to %s: %v", twinOf(to), err)
		}
	}
	a.findsNobody(twinOf("10.32.1.9:80"))
}

// withoutForceForwarding shows the sysctls as a kernel before 6.17 has them.
type withoutForceForwarding struct{ fs.FS }

func (w withoutForceForwarding) Open(name string) (fs.File, error) {
	if path.Base(name) == "force_forwarding" {
		return nil, fs.ErrNotExist
	}
	return w.FS.Open(name)
}

func TestForwardingHint(t *testing.T) {
	t.Parallel()
	s := newSpace(t)
	s.sh(`ip link add eth0.7 type veth peer eth1; ip link add docker0 type bridge; cd ` + ipv6Conf + `
		echo 0 > all/forwarding; echo 1 | tee eth0.7/accept_ra docker0/accept_ra; echo 0 > eth1/accept_ra`)
	check := func() (err error) {
		s.in(func() { err = checkForwarding(withoutForceForwarding{os.DirFS(ipv6Conf)}) })
		return err
	}
	refusal, ok := errors.AsType[*hintError](check())
	if !ok {
		t.Fatalf("a host that cannot forward gets %v", check())
	}
	s.sh(strings.Split(refusal.Hint(), "`")[1])
	if err := check(); err != nil {
		t.Errorf("after following the hint: %v", err)
	}
	if got := s.sh("cd " + ipv6Conf + "; cat eth0.7/accept_ra eth1/accept_ra docker0/accept_ra"); got != "2\n0\n1\n" {
		t.Errorf("accept_ra of an autoconfigured interface, a static one and Docker's is %q", got)
	}
}
