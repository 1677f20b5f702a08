package mesh

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/mesh/wire"
	"weft/peer"
)

// hostile is a member that sends a host whatever the fuzzer generates. It holds everything that its own identity
// and a third host's have ever signed.
type hostile struct {
	secret  secret.Secret
	host    *peer.Identity // the host under test
	id      *peer.Identity
	raw     []byte // its record
	genesis Genesis
	third   logAuthor
	signed  map[string]bool // entries by their bytes
	own     []oplog.Entry   // its oplog
	log     []oplog.Entry   // the third host's oplog
	longLog []oplog.Entry   // another epoch of that oplog, 60 KiB
	others  []oplog.Entry   // from another mesh
}

func newHostile(f *testing.F) *hostile {
	member := &hostile{secret: secret.New(), host: newIdentity(f), id: newIdentity(f), genesis: wireGenesis(), signed: make(map[string]bool)}
	var err error
	if member.raw, err = SignRecord(member.id, member.secret, Record{BootNonce: 1, Epoch: 1, ProtoMin: 1, ProtoMax: 1}); err != nil {
		f.Fatal(err)
	}

	member.third = newLogAuthor(f, member.secret)
	member.log = append(member.log, member.third.epoch(f, 5, 2, 2)...)
	member.longLog = append(member.longLog, member.third.names(f, 6, 60, 1, func(int) []byte { return make([]byte, maxPayload) })...)
	member.others = append(member.others, newLogAuthor(f, secret.New()).epoch(f, 5, 2, 0)...)

	begin, err := oplog.NewEpochHeader(member.id, member.secret, 0, 1, 2).MarshalBinary()
	if err != nil {
		f.Fatal(err)
	}
	for i, d := range []oplog.Draft{{Kind: oplog.KindEpochHeader, Payload: begin}, {Kind: oplog.KindHost, Payload: member.raw}} {
		e, err := oplog.SignEntry(member.id, member.secret.MeshID(), oplog.Entry{Epoch: 1, Seq: uint64(i + 1), Kind: d.Kind, Payload: d.Payload})
		if err != nil {
			f.Fatal(err)
		}
		member.own = append(member.own, e)
	}

	for _, e := range slices.Concat(member.own, member.log, member.longLog) {
		member.signed[string(e.Raw())] = true
	}
	return member
}

// target returns a host that knows only the mesh's Genesis and the hostile member.
func (h *hostile) target(t testing.TB) *Mesh {
	t.Helper()
	m := unopened(t, h.secret, h.host, "")
	m.members.genesis = h.genesis
	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	if _, err := m.logs.merge(h.own, oplog.Origin{Source: oplog.FromDisk}); err != nil {
		t.Fatal(err)
	}
	return m
}

// unharmed fails the test unless everything that the host holds is its own or was signed by its author.
func (h *hostile) unharmed(t *testing.T, m *Mesh) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.members.genesis != h.genesis {
		t.Errorf("the founding is %v now", m.members.genesis)
	}
	if len(m.logs.replica.Log(m.id)) != 2 || m.logs.own.Bytes() > 0 {
		t.Errorf("its own oplog has %d entries, and %d bytes are held for recovery", len(m.logs.replica.Log(m.id)), m.logs.own.Bytes())
	}
	for _, id := range m.logs.replica.IDs() {
		if id != m.id && id != h.id.ID() && id != h.third.id.ID() {
			t.Errorf("%v is an author now", id)
		}
	}

	held := 0
	for e := range m.logs.replica.All() {
		held += len(e.Raw())
		if e.Author != m.id && !h.signed[string(e.Raw())] {
			t.Errorf("accepted entry %d/%d, which %v has not signed", e.Epoch, e.Seq, e.Author)
		}
	}
	if _, _, n := m.logs.replica.Size(); n != held {
		t.Errorf("it holds %d bytes, but reports %d", held, n)
	}

	for id, x := range m.members.hosts {
		if id != h.id.ID() || !bytes.Equal(x.rawRecord, h.raw) {
			t.Errorf("%v is a host now, with the record %x", id, x.rawRecord)
		}
	}
	b := m.opts.Tunnel.(*box)
	for to := range b.peers {
		if to != b.controlOf(h.id.ID()) {
			t.Errorf("there is a tunnel to %v", to)
		}
	}
}

// encodeFuzzMsg encodes one message of a fuzzed session as repeat u8 | length u16 | message. When it is decoded,
// all of the message but its first byte is repeated that many times, so short inputs produce long messages of up
// to 1 MiB.
func encodeFuzzMsg(repeat uint8, msg []byte) []byte {
	return append(binary.BigEndian.AppendUint16([]byte{repeat}, uint16(len(msg))), msg...)
}

func decodeFuzzMsgs(b []byte) (msgs [][]byte) {
	for len(b) >= 3 {
		repeat, n := int(b[0]), min(int(binary.BigEndian.Uint16(b[1:])), len(b)-3)
		msg := slices.Clone(b[3 : 3+n])
		if n > 1 {
			msg = append(msg, bytes.Repeat(msg[1:], min(repeat, (session.MaxMsg-n)/(n-1)))...)
		}
		msgs, b = append(msgs, msg), b[3+n:]
	}
	return msgs
}

func typed(t msgType, body []byte) []byte { return append([]byte{byte(t)}, body...) }

// sessionSeeds returns message sequences for either side that follow the hellos and the response, and that only
// partly obey the protocol.
func (h *hostile) sessionSeeds(f *testing.F) (seeds [][]byte) {
	root, done := typed(msgRoot, make([]byte, 32)), typed(msgDone, nil)
	ready := typed(msgReady, Refusal{}.encode())
	var marks []oplog.Head
	for i := range 1000 {
		marks = append(marks, oplog.Head{Author: peer.ID{byte(i >> 8), byte(i)}, Epoch: 1, Seq: uint64(i), Pending: 5, PendingCount: 6})
	}
	forged := slices.Clone(h.log[1].Raw())
	forged[len(forged)-1]++
	bad, err := oplog.ParseEntry(forged)
	if err != nil {
		f.Fatal(err)
	}

	for _, msgs := range [][][]byte{
		{root, typed(msgDigest, nil), done, ready},
		{root, typed(msgDigest, oplog.AppendDigest(nil, marks)), typed(msgEntries, oplog.AppendEntries(nil, h.log...)), done, ready},
		{root, typed(msgDigest, oplog.AppendDigest(nil, marks[:1])), typed(msgEntries, oplog.AppendEntries(nil, h.longLog...)), done, ready},
		{root, typed(msgDigest, nil), typed(msgEntries, oplog.AppendEntries(nil, h.others...)), done, ready},
		{root, typed(msgDigest, nil), typed(msgEntries, oplog.AppendEntries(nil, h.log[0], bad)), done, ready},
		{root, typed(msgDigest, nil), typed(msgEntries, []byte{0, 1, 1}), ready},
		{typed(msgReady, Refusal{Code: RefusedBusy, Text: "no"}.encode())},
		{root, typed(msgDigest, nil), done, typed(msgReady, Refusal{Code: RefusedBusy, Text: "no"}.encode())},
		{typed(msgCall, []byte("\x01xy"))},
		{typed(msgReply, []byte("\x00an answer"))},
		{typed(msgReply, []byte("\x01an error"))},
		{typed(msgReply, nil)},
		{typed(msgCall, nil)},
	} {
		var b []byte
		for _, msg := range msgs {
			b = append(b, encodeFuzzMsg(0, msg)...)
		}
		seeds = append(seeds, b)
	}

	long := bytes.Repeat([]byte("xy"), 4<<10)
	return append(seeds,
		slices.Concat(encodeFuzzMsg(0, root), encodeFuzzMsg(0, typed(msgDigest, nil)), encodeFuzzMsg(255, typed(msgEntries, oplog.AppendEntries(nil, h.log[1:3]...))), encodeFuzzMsg(0, done)),
		slices.Concat(encodeFuzzMsg(0, root), encodeFuzzMsg(255, typed(msgDigest, make([]byte, oplog.MaxDigest/oplog.MaxAuthors)))),
		encodeFuzzMsg(255, typed(msgCall, append([]byte{1}, long...))),
		encodeFuzzMsg(255, typed(msgReply, append([]byte{0}, long...))),
		encodeFuzzMsg(255, typed(msgReply, append([]byte{1}, long...))))
}

// hello returns a valid hello from the member.
func (h *hostile) hello(t testing.TB, p purpose) []byte {
	t.Helper()
	f, err := h.genesis.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	b, err := hello{Proto: 1, Purpose: p, Record: h.raw, Genesis: f}.encode()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// helloSeeds returns sessions that start at the first message, with various hellos and responses.
func (h *hostile) helloSeeds(f *testing.F, p purpose) [][]byte {
	good := h.hello(f, p)
	apart := h.genesis
	apart.Nonce++
	b, err := apart.MarshalBinary()
	if err != nil {
		f.Fatal(err)
	}
	other, err := hello{Proto: 1, Purpose: p, Record: h.raw, Genesis: b, Ext: []wire.TLV{{Type: extCreator, Value: []byte("a\x1b[0m")}}}.encode()
	if err != nil {
		f.Fatal(err)
	}

	response := encodeFuzzMsg(0, Refusal{}.encode())
	return [][]byte{
		slices.Concat(encodeFuzzMsg(0, good), response),
		slices.Concat(encodeFuzzMsg(0, good), encodeFuzzMsg(0, Refusal{RefusedClone, "a clone"}.encode())),
		slices.Concat(encodeFuzzMsg(0, good), encodeFuzzMsg(255, Refusal{999, "endless "}.encode())),
		slices.Concat(encodeFuzzMsg(0, other), response),
		slices.Concat(encodeFuzzMsg(255, good), response),
		encodeFuzzMsg(0, nil), // an empty message
	}
}

// run sends msgs over a session, and reads whatever the other side sends until the session closes.
func (h *hostile) run(s *session.Session, msgs [][]byte) {
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			if _, err := s.ReadMsg(session.MaxMsg); err != nil {
				return
			}
		}
	})

	for _, msg := range msgs {
		if s.WriteMsg(msg) != nil {
			break
		}
	}
	_ = s.Close()
	wg.Wait()
}

// ends fails the test if a session continues after the other side has closed it.
func ends(t *testing.T, done <-chan struct{}) {
	t.Helper()
	late := time.NewTimer(time.Minute)
	defer late.Stop()
	select {
	case <-done:
	case <-late.C:
		t.Fatal("the session does not end")
	}
}

// FuzzServe lets a hostile member open sessions. Each session must terminate, and the host must accept nothing
// unsigned. If proper is set, the member's hello and response are valid.
func FuzzServe(f *testing.F) {
	member := newHostile(f)
	for _, p := range []purpose{purposeJoin, purposeSync, purposeCall, purposeProbe, 9} {
		for _, b := range member.sessionSeeds(f) {
			f.Add(uint8(p), true, p == purposeJoin, b)
		}
		for _, b := range member.helloSeeds(f, p) {
			f.Add(uint8(p), false, p == purposeJoin, b)
		}
	}

	f.Fuzz(func(t *testing.T, p uint8, proper, outside bool, b []byte) {
		m := member.target(t)
		m.opts.Handle = func(_ context.Context, _ peer.ID, _ string, body []byte) ([]byte, error) { return body, nil }
		from := netip.AddrPortFrom(m.controlAddr(member.id.ID()), 4711)
		if outside {
			from = wireClientAt
		}
		a, z := net.Pipe()
		served := make(chan struct{})
		go func() {
			m.server.serveConn(t.Context(), tunnelled{z, from})
			close(served)
		}()
		s, err := session.Dialer{Identity: member.id, Secret: member.secret}.Client(t.Context(), a)
		if err != nil {
			t.Fatal(err)
		}

		msgs := decodeFuzzMsgs(b)
		if proper {
			msgs = append([][]byte{member.hello(t, purpose(p)), Refusal{}.encode()}, msgs...)
		}
		member.run(s, msgs)
		ends(t, served)
		member.unharmed(t, m)
	})
}

// FuzzDial lets a host join, sync with, call or probe a hostile member. Each session must terminate, and the host
// must accept nothing unsigned.
func FuzzDial(f *testing.F) {
	member := newHostile(f)
	for p := purposeJoin; p <= purposeProbe; p++ {
		for _, b := range member.sessionSeeds(f) {
			f.Add(uint8(p), true, b)
		}
		for _, b := range member.helloSeeds(f, 0) {
			f.Add(uint8(p), false, b)
		}
	}
	rec, err := VerifyRecord(member.raw, member.secret)
	if err != nil {
		f.Fatal(err)
	}

	f.Fuzz(func(t *testing.T, p uint8, proper bool, b []byte) {
		m := member.target(t)
		at := netip.AddrPortFrom(m.controlAddr(member.id.ID()), DefaultPort)
		a, z := net.Pipe()
		m.opts.Network = dialsTo{conn: tunnelled{z, at}}
		msgs := decodeFuzzMsgs(b)
		if proper {
			msgs = append([][]byte{member.hello(t, 0), Refusal{}.encode()}, msgs...)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			s, err := session.Responder{Identity: member.id, Secret: member.secret}.Accept(t.Context(), a)
			if err != nil {
				t.Error(err)
				return
			}
			member.run(s, msgs)
		})

		done := make(chan struct{})
		go func() {
			defer close(done)
			if err := member.dial(t, m, purpose(p), at, rec, msgs); err != nil {
				t.Error(err)
			}
		}()
		ends(t, done)
		wg.Wait()
		member.unharmed(t, m)
	})
}

// dial runs one session that m opens to the hostile member, which sends msgs. It returns an error if the outcome
// should be impossible.
func (h *hostile) dial(t *testing.T, m *Mesh, p purpose, at netip.AddrPort, rec Record, msgs [][]byte) error {
	said := func(is func([]byte) bool) bool {
		return slices.ContainsFunc(msgs, func(b []byte) bool { return len(b) > 0 && is(b) })
	}

	switch p {
	case purposeJoin:
		id, err := m.joins.joinAny(t.Context(), nil, at)
		if err == nil || (errors.Is(err, errNotRunning) && id != rec.ID()) {
			return fmt.Errorf("a join with %v, which has no gossip: %w", id, err)
		}
	case purposeSync:
		if err := m.syncer.syncWith(t.Context(), rec.ID()); err == nil && !said(func(b []byte) bool { return msgType(b[0]) == msgReady && responseError(b[1:]) == nil }) {
			return errors.New("the sync succeeded without the peer's confirmation")
		}
	case purposeCall:
		out, err := m.Call(t.Context(), rec.ID(), "method", []byte("body"))
		if err == nil && !said(func(b []byte) bool { return bytes.Equal(b, typed(msgReply, append([]byte{0}, out...))) }) {
			return fmt.Errorf("the call returned %q, which the peer never sent", out)
		}
	default:
		nonce, err := m.sessions.probeInstance(t.Context(), at, rec)
		if err == nil && nonce != rec.BootNonce {
			return fmt.Errorf("the probe returned the wrong boot nonce %x", nonce)
		}
	}
	return nil
}
