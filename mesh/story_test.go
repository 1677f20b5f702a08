package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
)

// Host B joins the mesh of host A, fails and returns, and three other hosts are refused. The package comment tells
// this story. Every line in it describes the state of real Meshes on a simulated network.
func TestStoryOfAJoin(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		s := newStory(w)
		a, b := w.box("A"), w.box("B")

		// A creates a mesh. B has the secret but no target yet. Each publishes a name.
		a.found(s.options(a))
		b.launch(s.options(b))
		advance(time.Second)
		a.append("db")
		b.append("web")
		s.show(a, b)
		s.expect(`
			A: in the mesh of A; knows no other host
			B: in no mesh; knows no other host`)

		// B dials A's join port. The hellos carry the records and A's Genesis, and a sync carries the oplogs. So
		// each host knows all about the other before there is a tunnel. The server creates its side first, or it would
		// drop the client's WireGuard handshake. A host counts as alive only once gossip has seen it through the
		// tunnel.
		if err := b.mesh.AddTargets([]string{a.target()}, false); err != nil {
			t.Fatal(err)
		}
		w.within(10*time.Second, "the join", func() bool { return oneMesh(a, b) })
		s.show(a, b)
		s.expect(`
			A creates its side of the tunnel, and waits for the handshake
			A: in the mesh of A; B is unseen, with the names [web]
			B creates its side of the tunnel, and starts the handshake
			B: in the mesh of A; A is unseen, with the names [db]
			A: in the mesh of A; B is alive, with the names [web]
			B: in the mesh of A; A is alive, with the names [db]`)

		// B loses power. A cannot tell that from a partition, so it only changes B's liveness, and keeps B's oplog.
		b.crash()
		w.within(time.Minute, "failure detection", func() bool { return a.sees(b) != Alive })
		a.append("cache")
		s.show(a)
		s.expect(`
			A: in the mesh of A; B is failed, with the names [web]`)

		// B starts again, and joins in the same way. The sync brings the name that it has missed.
		dialA := func(o *Options) { o.Targets = []string{a.target()} }
		b.host.Up()
		b.launch(s.options(b), dialA)
		w.within(time.Minute, "the return", func() bool { return oneMesh(a, b) })
		s.show(a, b)
		s.expect(`
			A: in the mesh of A; B is alive, with the names [web]
			B: in the mesh of A; A is alive, with the names [db cache]`)

		// A host without the secret fails in the session's handshake. The secret alone is not enough either: C has
		// created a mesh of its own with it, which allocates from the same range. A copy of B's disk has B's identity,
		// and looks like a restart of B, until A finds that B still answers. None of them becomes a member.
		stranger, c := w.boxAs("stranger", newIdentity(t), secret.New()), w.box("C")
		clone := w.boxAs("copy of B", b.id, w.secret)
		clone.disk = b.disk.copy()
		stranger.launch(s.options(stranger), dialA)
		c.found(s.options(c), dialA)
		clone.launch(s.options(clone), dialA)
		for _, x := range []*box{stranger, c, clone} {
			w.within(10*time.Second, "an answer", func() bool { return x.mesh.Targets()[0].State != TargetConnecting })
			s.printf("%s dials A: %s", x.name, x.mesh.Targets()[0].Reason)
			x.kill()
		}
		s.show(a)
		s.expect(`
			stranger dials A: wrong-secret
			C dials A: other-mesh
			copy of B dials A: clone
			A: in the mesh of A; B is alive, with the names [web]`)
	})
}

// story collects lines that describe a world.
type story struct {
	w *world

	mu    sync.Mutex // guards lines
	lines []string
}

func newStory(w *world) *story {
	w.joinsOnly = true
	return &story{w: w}
}

// options makes a host part of the story. It dials only its targets, so that a single join is under way at a time.
func (s *story) options(b *box) func(*Options) {
	return func(o *Options) {
		o.Tunnel = narratedTunnel{b, s}
		o.Discovery = false
	}
}

func (s *story) printf(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lines = append(s.lines, fmt.Sprintf(format, args...))
}

// show adds a line with the State of each host.
func (s *story) show(boxes ...*box) {
	for _, b := range boxes {
		st := b.mesh.State()
		mesh := "in no mesh"
		if creator, ok := st.Host(st.Genesis.Creator); ok {
			mesh = "in the mesh of " + creator.Record.Nickname
		}

		var others []string
		for _, h := range st.Hosts {
			if h.Self {
				continue
			}
			var names []string
			for _, e := range st.Logs[h.ID] {
				if e.Kind == oplog.KindName {
					names = append(names, string(e.Payload))
				}
			}
			others = append(others, fmt.Sprintf("%s is %v, with the names %v", h.Record.Nickname, h.Liveness, names))
		}
		if others == nil {
			others = []string{"knows no other host"}
		}
		s.printf("%s: %s; %s", b.name, mesh, strings.Join(others, "; "))
	}
}

// expect compares the lines since its last call with text.
func (s *story) expect(text string) {
	s.w.t.Helper()
	var want []string
	for line := range strings.Lines(strings.TrimSpace(text)) {
		want = append(want, strings.TrimSpace(line))
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.lines, want) {
		s.w.t.Fatalf("got:\n%s\nwant:\n%s", strings.Join(s.lines, "\n"), strings.Join(want, "\n"))
	}
	s.lines = nil
}

// narratedTunnel is a box's Tunnel, which adds the creation of a tunnel to a story.
type narratedTunnel struct {
	*box
	story *story
}

func (n narratedTunnel) Connect(ctx context.Context, h Record, observed netip.AddrPort, begin bool) error {
	n.w.mu.Lock()
	exists := n.peers[n.controlOf(h.ID())]
	n.w.mu.Unlock()

	if !exists {
		role := "waits for"
		if begin {
			role = "starts"
		}
		n.story.printf("%s creates its side of the tunnel, and %s the handshake", n.name, role)
		n.story.show(n.box)
	}
	return n.box.Connect(ctx, h, observed, begin)
}
