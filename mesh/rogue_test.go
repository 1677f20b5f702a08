package mesh

import (
	"bytes"
	"compress/lzw"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/mesh/oplog"
	"weft/peer"
)

// rogue is a malicious member. It has the correct secret and a tunnel to each host, but does not run weft, and can
// send anything.
type rogue struct {
	*box
	t  *testing.T
	pc net.PacketConn
}

// newRogue lets a host join normally, and returns a rogue that sends as that host.
func newRogue(t *testing.T, w *world, contact *box) *rogue {
	b := w.box("rogue")
	b.join(contact)
	w.within(10*time.Second, "the rogue's join", func() bool { return contact.sees(b) == Alive })
	pc, err := b.host.ListenPacket(t.Context(), netip.AddrPortFrom(b.control(), 9999))
	if err != nil {
		t.Fatal(err)
	}
	return &rogue{b, t, pc}
}

func (r *rogue) say(to *box, b []byte) {
	_, _ = r.pc.WriteTo(b, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.control(), DefaultGossipPort)))
}

func (r *rogue) entry(e oplog.Entry) oplog.Entry {
	r.t.Helper()
	e, err := oplog.SignEntry(r.id, r.secret.MeshID(), e)
	if err != nil {
		r.t.Fatal(err)
	}
	return e
}

// forge creates an entry in another host's name. Only its signature is invalid.
func (r *rogue) forge(victim *box, e oplog.Entry) oplog.Entry {
	r.t.Helper()
	raw := bytes.Clone(r.entry(e).Raw())
	id := victim.id.ID()
	copy(raw[1:], id[:])
	out, err := oplog.ParseEntry(raw)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// seal encrypts a memberlist message, as memberlist's security.go does.
func (r *rogue) seal(msg, aad []byte) []byte {
	block, err := aes.NewCipher(r.secret.GossipKey(0))
	if err != nil {
		r.t.Fatal(err)
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		r.t.Fatal(err)
	}
	nonce := make([]byte, 12)
	rand.Read(nonce)
	return gcm.Seal(append([]byte{1}, nonce...), nonce, msg, aad)
}

// dead returns memberlist's message 5 in msgpack, which declares a node dead.
func dead(node, from string, incarnation uint32) []byte {
	str := func(b []byte, s string) []byte { return append(append(b, 0xda, 0, byte(len(s))), s...) }
	b := str([]byte{5, 0x83}, "Incarnation")
	b = binary.BigEndian.AppendUint32(append(b, 0xce), incarnation)
	return str(str(str(str(b, "Node"), node), "From"), from)
}

// bomb returns a decompression bomb in memberlist's message 9, the compressed message.
func bomb(size int) []byte {
	var packed bytes.Buffer
	w := lzw.NewWriter(&packed, lzw.LSB, 8)
	_, _ = w.Write(make([]byte, size))
	_ = w.Close()
	b := append([]byte{9, 0x82, 0xd9, 4}, "Algo"...)
	b = append(b, 0, 0xd9, 3)
	b = append(b, "Buf"...)
	b = binary.BigEndian.AppendUint32(append(b, 0xdb), uint32(packed.Len()))
	return append(b, packed.Bytes()...)
}

// rejected returns how often b rejected data from the rogue, by reason.
func (b *box) rejected(r *rogue) map[string]uint64 {
	out := map[string]uint64{}
	for _, x := range b.mesh.Rejections() {
		if x.Peer == r.id.ID() {
			out[x.Reason] += x.Count
		}
	}
	return out
}

// fourHosts returns three hosts, the first of which has published a name, and a rogue member.
func fourHosts(t *testing.T, w *world) (a, b, c *box, r *rogue) {
	t.Helper()
	a, b, c = w.box("host1"), w.box("host2"), w.box("host3")
	a.found()
	b.join(a)
	c.join(a)
	w.within(10*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })
	r = newRogue(t, w, a)
	w.within(10*time.Second, "four hosts", func() bool { return oneMesh(a, b, c, r.box) })
	a.append("web")
	w.within(5*time.Second, "a name", func() bool { return len(b.names(a)) == 1 && len(c.names(a)) == 1 })
	return a, b, c, r
}

// keeps returns a function that fails the test unless the hosts still have their current oplogs and see each other
// as alive.
func keeps(t *testing.T, bs ...*box) (unharmed func(what string)) {
	root := bs[0].root()
	return func(what string) {
		t.Helper()
		advance(time.Second)
		for _, x := range bs {
			if x.root() != root || slices.ContainsFunc(bs, func(y *box) bool { return x.sees(y) != Alive }) {
				t.Fatalf("%s: the oplogs or members of %s changed\n%s", what, x.name, x.w.dump())
			}
		}
	}
}

func datagramOf(es ...oplog.Entry) []byte {
	return oplog.AppendEntries([]byte{gossipMagic, gossipDirect}, es...)
}

// Whatever a member sends in the name of other hosts is rejected. The member is reported, and the other hosts are
// unaffected.
func TestRogueMember(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T, w *world) {
		a, b, c, r := fourHosts(t, w)
		logOf := func(x *box) []oplog.Entry { return x.mesh.State().Logs[a.id.ID()] }
		epoch := logOf(b)[0].Epoch
		next := uint64(len(logOf(b)) + 1)
		unharmed := keeps(t, a, b, c)

		forged := []oplog.Entry{
			r.forge(a, oplog.Entry{Epoch: epoch, Seq: next, Kind: oplog.KindName, Payload: []byte("evil")}),
			r.forge(a, oplog.Entry{Epoch: epoch, Seq: next, Kind: oplog.KindDepart}),
			r.forge(a,
				oplog.Entry{Epoch: epoch + 1<<32, Seq: 1, Kind: oplog.KindEpochHeader, Payload: logOf(b)[0].Payload}),
		}
		r.say(b, datagramOf(forged...))
		unharmed("forging")
		if n := b.rejected(r)[reasonInvalid]; n != 3 {
			t.Errorf("%d forged entries are counted: %v", n, b.mesh.Rejections())
		}

		r.say(b, datagramOf(logOf(b)...))
		r.say(b, datagramOf(logOf(b)[:1]...))
		unharmed("replaying")

		// Forged entries are also rejected in a sync, where the host requests what it lacks.
		if err := r.runSync(b, nil, forged); err == nil {
			t.Error("a sync of forged entries succeeded")
		}
		unharmed("forging in a sync")
		// The first forged entry aborts the sync.
		if n := b.rejected(r)[reasonInvalid]; n != 4 {
			t.Errorf("%d forged entries are counted after a sync", n)
		}

		own := r.mesh.State().Logs[r.id.ID()][0].Epoch
		r.say(b, datagramOf(r.entry(oplog.Entry{Epoch: own, Seq: 1 << 40, Kind: oplog.KindName})))
		// This datagram announces an entry of 65,535 bytes.
		r.say(b, append([]byte{gossipMagic, gossipDirect, 0xff, 0xff}, make([]byte, 900)...))
		r.say(b, []byte{gossipMagic, gossipRoot, 1})
		unharmed("malformed and out of range")
		if got := b.rejected(r); got[reasonQuota] != 1 || got[reasonMalformed] != 2 {
			t.Errorf("rejections = %v, want one over quota and two malformed", got)
		}

		r.say(b, r.seal(bomb(1<<20), nil))
		packed := bomb(30 << 20)
		header := binary.BigEndian.AppendUint32([]byte{10}, uint32(1+12+len(packed)+16))
		r.dialGossip(b, append(header, r.seal(packed, header)...))
		unharmed("bombs")
		// This stream is not encrypted with the mesh's key.
		r.dialGossip(b, append(header, make([]byte, len(packed)+29)...))
		unharmed("noise")
		if got := b.rejected(r); got[reasonMalformed] != 4 {
			t.Errorf("the member is not reported for its streams: %v", got)
		}
	})
}

// A member can neither get a host declared dead nor drown out other hosts. If it signs two entries with the same
// sequence number, it is reported.
func TestRogueFloods(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T, w *world) {
		a, b, c, r := fourHosts(t, w)

		// The rogue declares a dead ten times a second, but a stays alive.
		name := a.mesh.writer.rec.Name()
		for i := range 100 {
			for _, x := range []*box{b, c} {
				r.say(x, r.seal(dead(name, r.mesh.writer.rec.Name(), uint32(1000+i)), nil))
			}
			for range 5 {
				advance(20 * time.Millisecond)
				if b.sees(a) != Alive || c.sees(a) != Alive {
					t.Fatalf("killed by gossip after %d tries\n%s", i, w.dump())
				}
			}
		}
		w.within(30*time.Second, "one mesh again", func() bool { return oneMesh(a, b, c, r.box) })
		keeps(t, a, b, c)("killing")

		// Other hosts' entries still arrive during a flood.
		flood := func(b *box, what []byte) {
			for i := range 5 * datagramBurst {
				r.say(b, what)
				// Pause, or the socket's queue would drop most of the datagrams.
				if i%100 == 99 {
					advance(time.Millisecond)
				}
			}
		}
		own := r.mesh.State().Logs[r.id.ID()][0].Epoch
		flood(b, datagramOf(r.forge(a, oplog.Entry{Epoch: own, Seq: 2, Kind: oplog.KindName, Payload: []byte("evil")})))
		c.append("through")
		w.within(2*time.Second, "a name during the flood", func() bool { return len(b.names(c)) == 1 })
		if b.rejected(r)[reasonFlood] == 0 {
			t.Errorf("the flood is not counted: %v", b.rejected(r))
		}

		// The same holds for a flood of memberlist datagrams.
		floods := b.rejected(r)[reasonFlood]
		flood(b, r.seal(dead("nobody", "nobody", 1), nil))
		c.append("through again")
		w.within(2*time.Second, "a name during the flood", func() bool { return len(b.names(c)) == 2 })
		if b.rejected(r)[reasonFlood] == floods {
			t.Errorf("a flood of memberlist's datagrams is not counted: %v", b.rejected(r))
		}

		// The rogue forks its oplog, and any host that sees both entries reports it. Its own router is stopped,
		// because it would repair the fork with a new epoch.
		r.quit()
		seq := uint64(len(r.mesh.State().Logs[r.id.ID()]) + 1)
		// Wait, because the flood has exhausted the rogue's rate limit.
		advance(10 * time.Second)
		r.say(a, datagramOf(r.entry(oplog.Entry{Epoch: own, Seq: seq, Kind: oplog.KindName, Payload: []byte("one")})))
		r.say(c, datagramOf(r.entry(oplog.Entry{Epoch: own, Seq: seq, Kind: oplog.KindName, Payload: []byte("two")})))
		w.within(10*time.Second, "a report of the fork", func() bool { return a.rejected(r)[reasonFork]+c.rejected(r)[reasonFork] > 0 })
	})
}

// A member may fill its own oplog with anything that fits, such as the highest possible epoch and entries of the
// maximum size. Its peers store that without harm.
func TestRogueWritesExtremeValues(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		a, b, c := bs[0], bs[1], bs[2]
		r := newRogue(t, w, a)
		w.within(10*time.Second, "four hosts", func() bool { return oneMesh(append(bs, r.box)...) })
		// The rogue's own router would not tolerate these entries.
		r.quit()
		begin := oplog.NewEpochHeader(r.id, w.secret, 0, 1, 3)
		payload, err := begin.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}

		last := []oplog.Entry{{Epoch: math.MaxUint64, Seq: 1, Kind: oplog.KindEpochHeader, Payload: payload}}
		for len(last) < 3 {
			last = append(last, oplog.Entry{Epoch: math.MaxUint64, Seq: uint64(len(last) + 1), Kind: oplog.KindName, Payload: bytes.Repeat([]byte("\xff\x00."), maxPayload/3)})
		}
		for i := range last {
			last[i] = r.entry(last[i])
			r.say(b, oplog.AppendEntries([]byte{gossipMagic, gossipRelay}, last[i]))
		}
		if _, err := oplog.SignEntry(r.id, w.secret.MeshID(), oplog.Entry{Epoch: 1, Seq: 1, Kind: oplog.KindName, Payload: make([]byte, maxPayload+1)}); err == nil {
			t.Error("an entry over the maximum size was signed")
		}
		end := func(x *box) uint64 {
			es := x.mesh.State().Logs[r.id.ID()]
			return es[len(es)-1].Epoch
		}
		w.within(30*time.Second, "the last epoch everywhere", func() bool { return end(a) == math.MaxUint64 && end(b) == end(a) && end(c) == end(a) })

		a.append("web")
		w.within(5*time.Second, "a name", func() bool { return len(b.names(a)) == 1 && len(c.names(a)) == 1 })

		for _, x := range bs {
			x.quit()
			x.launch()
		}
		w.within(60*time.Second, "all three again", func() bool {
			return a.sees(b) == Alive && b.sees(c) == Alive && c.sees(a) == Alive && a.root() == b.root() && b.root() == c.root() && end(a) == math.MaxUint64
		})
	})
}

// runSync opens a sync session with a host, sends it a digest, and claims to have new entries by other hosts.
func (r *rogue) runSync(to *box, digest []oplog.Head, es []oplog.Entry) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), 5*time.Second)
	defer cancel()
	l, err := r.mesh.sessions.openLink(ctx, purposeSync, to.id.ID(), netip.AddrPortFrom(to.control(), DefaultPort))
	if err != nil {
		return err
	}
	defer l.close()

	root := make([]byte, 32)
	if err := l.write(msgRoot, root); err != nil {
		return err
	}
	if _, _, err := l.read(33, msgRoot); err != nil {
		return err
	}

	if err := l.write(msgDigest, oplog.AppendDigest(nil, digest)); err != nil {
		return err
	}
	if _, _, err := l.read(1+oplog.MaxDigest, msgDigest); err != nil {
		return err
	}

	for {
		t, _, err := l.read(1+maxChunk, msgEntries, msgDone)
		if err != nil {
			return err
		}
		if t == msgDone {
			break
		}
	}

	for len(es) > 0 {
		// Stay within the size limit of a message.
		n := min(len(es), 500)
		if err := l.write(msgEntries, oplog.AppendEntries(nil, es[:n]...)); err != nil {
			return err
		}
		es = es[n:]
	}
	if err := l.write(msgDone, nil); err != nil {
		return err
	}

	if _, _, err := l.read(1+maxRefusal, msgReady); err != nil {
		return fmt.Errorf("the sync did not finish cleanly: %w", err)
	}
	return nil
}

func (r *rogue) dialGossip(to *box, b []byte) {
	conn, err := r.host.Dial(r.t.Context(), netip.AddrPortFrom(to.control(), DefaultGossipPort))
	if err != nil {
		r.t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	_, _ = conn.Write(b)
	_, _ = conn.Read(make([]byte, 1))
}

// A member cannot get other hosts blamed or ignored through what it sends about them.
func TestRogueCannotFrameOthers(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		r := newRogue(t, w, a)
		w.within(10*time.Second, "three hosts", func() bool { return oneMesh(a, b, r.box) })

		b.mesh.mu.Lock()
		lie := b.mesh.logs.replica.Digest()
		b.mesh.mu.Unlock()
		for i := range lie {
			lie[i].Sum[0] ^= 1
		}
		for range 150 {
			_ = r.runSync(b, lie, nil)
		}
		mine := a.mesh.State().Logs[a.id.ID()]
		// Replay the entries that host a has signed.
		for range 300 {
			r.say(b, oplog.AppendEntries([]byte{gossipMagic, gossipDirect}, mine...))
		}
		for _, x := range b.mesh.Rejections() {
			if x.Peer != r.id.ID() && x.Peer != (peer.ID{}) {
				t.Errorf("%v is blamed for the rogue's entries: %+v", x.Peer, x)
			}
		}

		a.append("still heard")
		w.within(time.Second, "a name", func() bool { return len(b.names(a)) == 1 })

		// An endless stream of old, useless entries is aborted.
		var old []oplog.Entry
		for len(old) < 3*maxUnwanted {
			old = append(old, mine...)
		}
		if err := r.runSync(b, nil, old); err == nil {
			t.Error("an endless sync was not aborted")
		}
		if b.rejected(r)[reasonFlood] == 0 {
			t.Errorf("the flood is not reported: %v", b.rejected(r))
		}
	})
}

// One member cannot exhaust the session limit.
func TestOneMemberCannotExhaustSessions(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found(func(o *Options) { o.ConnLimit = 8 })
		b.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		r := newRogue(t, w, a)

		for range 20 {
			conn, err := r.host.Dial(t.Context(), netip.AddrPortFrom(a.control(), DefaultPort))
			if err == nil {
				defer conn.Close()
			}
		}
		advance(time.Second)
		if _, err := b.mesh.Call(t.Context(), a.id.ID(), "say", []byte("x")); err != nil {
			t.Errorf("another member is locked out: %v", err)
		}
		if n := a.mesh.Stats().TunnelSessions; n == 0 || n > 2 {
			t.Errorf("%d sessions are held", n)
		}
	})
}

// idOfControlAddr reverses peer.ControlAddr.
func TestIDOfControlAddr(t *testing.T) {
	id := newIdentity(t).ID()
	if got := idOfControlAddr(peer.ControlAddr([5]byte{1, 2, 3, 4, 5}, id)); got != id {
		t.Errorf("%v, want %v", got, id)
	}
}

// A member's reply on a stream is checked in the same way as a stream that it opens.
func TestRogueRepliesWithDecompressionBomb(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a := bs[0]
		r := newRogue(t, w, a)
		w.within(10*time.Second, "three hosts", func() bool { return oneMesh(bs[0], bs[1], r.box) })
		r.quit()
		ln, err := r.host.Listen(t.Context(), netip.AddrPortFrom(r.control(), DefaultGossipPort))
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		packed := bomb(30 << 20)
		header := binary.BigEndian.AppendUint32([]byte{10}, uint32(1+12+len(packed)+16))
		answer := append(header, r.seal(packed, header)...)
		go func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				_, _ = c.Write(answer)
				_ = c.Close()
			}
		}()

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if err := a.mesh.gossip.join(ctx, r.id.ID()); err == nil {
			t.Error("a decompression bomb was accepted")
		}
		if a.rejected(r)[reasonMalformed] == 0 {
			t.Errorf("the member is not reported: %v", a.mesh.Rejections())
		}
	})
}
