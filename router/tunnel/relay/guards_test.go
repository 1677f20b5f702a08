package relay

import (
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"weft/peer"
)

// The receiver takes a message's origin from the relay, which takes it from the tunnel.
func TestRelayNamesTheSender(t *testing.T) {
	ada, bob := peer.ID{1}, peer.ID{2}
	r := New(Options{Forward: true})
	r.direct.Store(&directHosts{byID: map[peer.ID]Host{ada: {ID: ada}, bob: {ID: bob}}})
	sent := message{kind: kindData, onward: true, id: bob, body: make([]byte, 32)}
	b := sent.append(nil)

	r.forward(time.Now(), ada, sent, b, len(b))
	if got, err := parseMessage(b); err != nil || got.id != ada || got.onward {
		t.Errorf("forwarded %+v, %v; want a final message from %v", got, err, ada)
	}
}

func TestOnlyMembersHavePaths(t *testing.T) {
	ada := peer.ID{1}
	member := false
	r := New(Options{Tunnels: fakeTunnels{isMember: func(peer.ID) bool { return member }}})
	defer r.closePaths()
	now := time.Now()

	if path, _ := r.pathTo(now, ada, true); path != nil {
		t.Error("a stranger has a path")
	}

	member = true
	if path, err := r.pathTo(now, ada, true); path == nil {
		t.Fatalf("a member has no path: %v", err)
	}

	member = false
	r.maintainPaths(t.Context(), now)
	if path, _ := r.pathTo(now, ada, false); path != nil {
		t.Error("an evicted host keeps its path")
	}
}

// recording is a connection that reports what is sent on it.
type recording struct {
	quiet
	sent chan string
}

func (r *recording) Send(b []byte) error { r.sent <- string(b); return nil }

func (r *recording) SendBatch(batch []byte, size int) error {
	for datagram := range slices.Chunk(batch, size) {
		r.sent <- string(datagram)
	}
	return nil
}

// A path's socket is on loopback, where every local user can send to it.
func TestOnlyTheDeviceUsesAPath(t *testing.T) {
	listen := func() *net.UDPConn {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	device, user := listen(), listen()

	r := New(Options{
		Device:  device.LocalAddr().(*net.UDPAddr).Port,
		Tunnels: fakeTunnels{},
		Log:     slog.New(slog.DiscardHandler),
	})
	defer r.closePaths()
	path, err := r.pathTo(time.Now(), peer.ID{1}, true)
	if err != nil {
		t.Fatal(err)
	}
	tcp := &recording{quiet{closed: make(chan struct{})}, make(chan string, 2)}
	path.adoptTCP(time.Now(), tcp, true)

	user.WriteToUDPAddrPort([]byte("user"), path.endpoint())
	device.WriteToUDPAddrPort([]byte("device"), path.endpoint())
	if first := <-tcp.sent; first != "device" {
		t.Errorf("the path carried the datagram of the %s", first)
	}
}
