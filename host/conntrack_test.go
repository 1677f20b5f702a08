package host

import (
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// tcpPair connects from client to a listener in server, through the given address. It closes the listener.
func tcpPair(t *testing.T, client, server *space, to string) (dialled, accepted *net.TCPConn) {
	t.Helper()
	var listener net.Listener
	var conn net.Conn
	var err error
	// The listener is dual-stack.
	server.in(func() { listener, err = net.Listen("tcp", ":0") })
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	_, port, _ := net.SplitHostPort(listener.Addr().String())
	client.in(func() { conn, err = net.DialTimeout("tcp", net.JoinHostPort(to, port), patience) })
	if err != nil {
		t.Fatal(err)
	}
	s, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(); s.Close() })
	return conn.(*net.TCPConn), s.(*net.TCPConn)
}

// deliver sends a byte, and waits for it to arrive.
func deliver(from, to net.Conn, wait time.Duration) error {
	if _, err := from.Write([]byte{1}); err != nil {
		return err
	}
	to.SetReadDeadline(time.Now().Add(wait))
	_, err := io.ReadFull(to, make([]byte, 1))
	return err
}

// halfClosedTimeout waits until conntrack has one half-closed connection, and returns its timeout.
func (s *space) halfClosedTimeout() (timeout time.Duration) {
	for end := time.Now().Add(patience); timeout == 0 && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		s.in(func() {
			flows, _ := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
			for _, f := range flows {
				if tcp, ok := f.ProtoInfo.(*netlink.ProtoInfoTCP); ok && tcp.State == nl.TCP_CONNTRACK_CLOSE_WAIT {
					timeout = time.Duration(f.TimeOut) * time.Second
				}
			}
		})
	}
	return timeout
}

func TestHalfClosedConnectionsDoNotExpire(t *testing.T) {
	for name, to := range map[string]string{"virtual IP": testVIP, "guarded client": "10.32.0.2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.apply()
			client, server := h.container("client", "10.32.0.1/16"), h.container("server", "10.32.0.2/16")
			if to == testVIP {
				h.serve(addresses("10.32.0.2"), nil)
			} else {
				h.c.Access.Guarded = addresses("10.32.0.1")
				h.apply()
			}

			dialled, _ := tcpPair(t, client, server, to)
			dialled.CloseWrite()
			if got := h.halfClosedTimeout(); got < establishedTimeout/2 {
				t.Errorf("the connection expires in %v", got)
			}
			if got := h.run("sysctl", "-n", "net.netfilter.nf_conntrack_tcp_timeout_close_wait"); got != "60\n" {
				t.Errorf("the timeout of the host's other connections is now %s", got)
			}
		})
	}
}

func TestHalfClosedConnectionsOfExposedHostDoNotExpire(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	server := h.container("server", "10.32.0.2/16")
	file, err := os.Open(h.expose(false, "10.32.0.1/16").Path())
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	dialled, _ := tcpPair(t, h.space, server, "10.32.0.2")
	dialled.CloseWrite()
	if got := (&space{t, file}).halfClosedTimeout(); got < establishedTimeout/2 {
		t.Errorf("the connection expires in %v", got)
	}
}

// Whichever end sends first, only the connections that the container has opened survive rules that deny everything.
func TestFirstRulesKeepOwnConnections(t *testing.T) {
	for name, trackedBefore := range map[string]bool{"untracked": false, "picked up in reverse": true, "upgrade": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.apply()
			guarded, peer := h.container("guarded", "10.32.0.1/16"), h.container("peer", "10.32.0.2/16")
			h.c.Containers[0].NetNS = guarded.path()

			own, ownPeer := tcpPair(t, guarded, peer, "10.32.0.2")
			half, halfPeer := tcpPair(t, guarded, peer, "10.32.0.2")
			full, fullPeer := tcpPair(t, guarded, peer, "10.32.0.2")
			foreignPeer, foreign := tcpPair(t, peer, guarded, "10.32.0.1")
			half.CloseWrite()
			halfPeer.Read(make([]byte, 1)) // the FIN
			full.SetWriteDeadline(time.Now().Add(moment))
			full.Write(make([]byte, 32<<20)) // leaves unsent data in the socket

			if trackedBefore {
				h.c.Tracked = addresses("10.32.0.1")
				h.apply()
				for _, err := range []error{deliver(ownPeer, own, patience), deliver(foreign, foreignPeer, patience)} {
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			if name == "upgrade" {
				h.h = New(h.h.log)
			}

			h.c.Access.Guarded = []netip.Addr{netip.MustParseAddr("10.32.0.1")}
			h.apply()

			for kind, c := range map[string][2]net.Conn{
				"idle":        {ownPeer, own},
				"half-closed": {halfPeer, half},
				"congested":   {fullPeer, full},
			} {
				if err := deliver(c[0], c[1], patience); err != nil {
					t.Errorf("its own %s connection: %v", kind, err)
				}
			}
			foreign.Write([]byte{1})
			if deliver(foreignPeer, foreign, moment) == nil {
				t.Error("a connection that was opened to it bypasses its rules")
			}
		})
	}
}
