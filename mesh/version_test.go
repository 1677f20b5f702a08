package mesh

import (
	"bytes"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/mesh/wire"
)

// A host on a later release that still supports the current protocol is a normal member. Entries that this release
// does not know are kept and forwarded unchanged. Gossip refuses a host that no longer supports the current
// protocol; for joins, see TestVersionNegotiation in package session.
func TestFutureRelease(t *testing.T) {
	sharedSecret := secret.New()
	m := quietMesh(t, sharedSecret)
	d := &delegate{m.shared, m.members, m.writer}
	alive := func(lo, hi uint8) error {
		id := newIdentity(t)
		rec := Record{BootNonce: 9, Epoch: 1<<32 | 1, Serial: 1, ProtoMin: lo, ProtoMax: hi, Ext: []wire.TLV{{Type: 200, Value: []byte("later")}}}
		raw, err := SignRecord(id, sharedSecret, rec)
		if err != nil {
			t.Fatal(err)
		}
		rec, err = ParseRecord(raw)
		if err != nil {
			t.Fatal(err)
		}
		a := m.controlAddr(id.ID())
		return d.NotifyAlive(&memberlist.Node{Name: rec.Name(), Addr: net.IP(a.AsSlice()), Port: DefaultGossipPort, Meta: raw})
	}

	if err := alive(session.ProtoMin, session.ProtoMax+5); err != nil {
		t.Errorf("a release that also supports later protocols: %v", err)
	}
	if err := alive(session.ProtoMax+1, session.ProtoMax+5); err == nil || !strings.Contains(err.Error(), "supports protocol") {
		t.Errorf("a release that has dropped the current protocol: %v", err)
	}
}

func TestUnknownEntriesAreReplicated(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		es, err := b.mesh.Append(oplog.Draft{Kind: oplog.Kind(900), Payload: []byte{99, 1, 2, 3}}, oplog.Draft{Kind: oplog.KindName, Payload: []byte{99, 0xff}})
		if err != nil {
			t.Fatal(err)
		}
		w.within(5*time.Second, "at host1", func() bool { return oneMesh(a, b) })

		b.crash()
		// Host c receives the entries from a host that does not understand them either.
		c.join(a)
		w.within(20*time.Second, "at host3", func() bool { return len(c.mesh.State().Logs[b.id.ID()]) == 4 })
		for i, e := range c.mesh.State().Logs[b.id.ID()][2:] {
			if !bytes.Equal(e.Raw(), es[i].Raw()) {
				t.Errorf("entry %d was changed in transit", i)
			}
		}
	})
}

// FuzzParseNodeName parses node names as other members may send them.
func FuzzParseNodeName(f *testing.F) {
	f.Add("aaaaaaaaaaaaaaaa/0000000000000001")
	f.Add("/")
	f.Add("aaaaaaaaaaaaaaaa/ffffffffffffffff")
	f.Add("aaaaaaaaaaaaaaaa/+fffffffffffffff")
	f.Fuzz(func(t *testing.T, s string) {
		id, nonce, ok := parseName(s)
		if ok && nodeName(id, nonce) != s {
			t.Errorf("%q is read as %s", s, nodeName(id, nonce))
		}
	})
}

// Datagrams of unknown kind come from a later release, and are not counted against the sender.
func TestUnknownDatagramsAreIgnored(t *testing.T) {
	m := quietMesh(t, secret.New())
	from := m.controlAddr(newIdentity(t).ID())
	const n = datagramBurst / 2
	for range n {
		m.gossip.enqueueDatagram(from, []byte{gossipMagic, gossipEchoReply + 1, 1, 2, 3})
	}
	if got := m.Rejections(); len(got) > 0 || len(m.gossip.inbox) > 0 {
		t.Errorf("rejected %v, %d in the inbox", got, len(m.gossip.inbox))
	}
	if !m.memberRate.allow(from, time.Now()) || m.Counters()["gossip_unknown_kind"] != n {
		t.Errorf("the sender is rate-limited; counters %v", m.Counters())
	}
}
