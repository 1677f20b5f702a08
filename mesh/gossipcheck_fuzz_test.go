package mesh

import (
	"bytes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/dev/testenv"
)

// Whatever the check accepts neither panics the real memberlist nor makes it allocate much. The messages are nearly
// valid, and all go to one memberlist, so that they meet the state that earlier ones have left.
func TestAcceptedGossipIsHarmless(t *testing.T) {
	for _, seed := range testenv.Seeds(t, 2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			withMemberlist(t, func(m *fedMemberlist) {
				g := gossipGenerator{rand.New(rand.NewPCG(seed, 0))}
				for range testenv.Size(t, 5000) {
					m.offer(g.message())
				}
				if m.nodesSeen < 10 {
					m.t.Errorf("only %d nodes have reached memberlist", m.nodesSeen)
				}
			})
		})
	}
}

// FuzzAcceptedGossip is like TestAcceptedGossipIsHarmless, for one arbitrary plaintext.
func FuzzAcceptedGossip(f *testing.F) {
	g := gossipGenerator{rand.New(rand.NewPCG(1, 0))}
	for range 100 {
		f.Add(g.message())
	}

	f.Fuzz(func(t *testing.T, plain []byte) {
		if checkDatagram(plain) == nil || checkStream(plain) == nil {
			withMemberlist(t, func(m *fedMemberlist) { m.offer(plain) })
		}
	})
}

// fedMemberlist is a real memberlist on a transport without sockets. It admits every node.
type fedMemberlist struct {
	t         *testing.T
	list      *memberlist.Memberlist
	key       cipher.AEAD
	packets   chan *memberlist.Packet
	streams   chan net.Conn
	replies   chan net.Conn // for the next dial
	nodesSeen int
}

// withMemberlist runs feed in virtual time. Its caller must not be parallel, because offer counts the allocations of
// the process.
func withMemberlist(t *testing.T, feed func(*fedMemberlist)) {
	noRace(t)
	synctest.Test(t, func(t *testing.T) {
		fed := &fedMemberlist{
			t:       t,
			key:     testGossipCipher(t),
			packets: make(chan *memberlist.Packet),
			streams: make(chan net.Conn),
			replies: make(chan net.Conn, 1),
		}
		config := memberlist.DefaultLANConfig()
		config.Name = "self"
		config.Transport = fed
		config.Alive = fed
		config.SecretKey = testGossipKey
		config.EnableCompression = false
		config.LogOutput = io.Discard

		var err error
		if fed.list, err = memberlist.Create(config); err != nil {
			t.Fatal(err)
		}
		// Wait until memberlist's timers have ended.
		defer advance(time.Minute)
		defer fed.list.Shutdown()
		feed(fed)
	})
}

// offer delivers a plaintext as a datagram, as a request and as a reply, wherever the check accepts it.
func (m *fedMemberlist) offer(plain []byte) {
	datagram := m.key.Seal([]byte{unpadded}, nil, plain, nil)
	if checkSealedDatagram(m.key, datagram) == nil {
		m.measure(plain, func() { m.packets <- &memberlist.Packet{Buf: datagram, From: &net.UDPAddr{}} })
	}

	framed := sealStream(m.key, plain)
	if checkSealedStream(m.key, framed[:streamHeaderLen], framed[streamHeaderLen:]) == nil {
		m.measure(plain, func() {
			m.streams <- script{in: bytes.NewReader(framed)}
			m.replies <- script{in: bytes.NewReader(framed)}
			_, _ = m.list.Join([]string{"127.0.0.2:1"})
		})
	}
}

// measure fails the test if memberlist allocates much more than the size of the message that deliver gives it.
func (m *fedMemberlist) measure(plain []byte, deliver func()) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	deliver()
	synctest.Wait()
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; used > 2<<20+64*uint64(len(plain)) {
		m.t.Fatalf("memberlist allocated %d KiB for %q", used>>10, plain)
	}

	// Probes, gossip and suspicions then work on what the message has changed.
	advance(100 * time.Millisecond)
}

func (m *fedMemberlist) NotifyAlive(*memberlist.Node) error {
	m.nodesSeen++
	return nil
}

func (m *fedMemberlist) DialTimeout(string, time.Duration) (net.Conn, error) {
	select {
	case c := <-m.replies:
		return c, nil
	default:
		return nil, net.ErrClosed
	}
}

func (m *fedMemberlist) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IP{127, 0, 0, 1}, 1, nil
}

func (m *fedMemberlist) WriteTo([]byte, string) (time.Time, error) { return time.Now(), nil }
func (m *fedMemberlist) PacketCh() <-chan *memberlist.Packet       { return m.packets }
func (m *fedMemberlist) StreamCh() <-chan net.Conn                 { return m.streams }
func (m *fedMemberlist) Shutdown() error                           { return nil }

// gossipGenerator generates messages of every type, of which some have extreme values or corrupt bytes.
type gossipGenerator struct{ *rand.Rand }

func (g gossipGenerator) oneOf(values ...any) any { return values[g.IntN(len(values))] }

func (g gossipGenerator) message() []byte {
	var msg []byte
	switch kind := byte(g.IntN(typeError + 2)); kind {
	case typeCompound:
		msg = compound(g.IntN(4), g.message())
	case typeChecksummed:
		msg = checksummed(g.message())
	case typePushPull:
		nodes := g.IntN(4)
		all := []gossipFields{{"Nodes": g.mostly(nodes), "UserStateLen": g.mostly(0), "Join": g.mostly(true)}}
		for range nodes {
			all = append(all, g.fields())
		}
		msg = encodeGossip(kind, all...)
	default:
		msg = encodeGossip(kind, g.fields())
	}

	switch at := g.IntN(len(msg) + 1); g.IntN(12) {
	case 0:
		return msg[:at]
	case 1:
		return slices.Replace(msg, at, min(at+1, len(msg)), byte(g.Uint32()))
	case 2:
		return slices.Insert(msg, at, []byte(g.oneOf(longTimestamp, emptyExtension).(string))...)
	}
	return msg
}

// fields returns the fields of all message types, because memberlist skips those that a type lacks.
func (g gossipGenerator) fields() gossipFields {
	name := func() any { return g.mostly(g.oneOf("self", "a", "b", "c")) }
	addr := []byte{127, 0, 0, 1}
	versions := []byte{1, 5, 2, 0, 0, 0}
	return gossipFields{
		"SeqNo":       g.mostly(g.IntN(300)),
		"Incarnation": g.mostly(g.IntN(300)),
		"Node":        name(),
		"Name":        name(),
		"From":        name(),
		"Addr":        g.mostly(addr),
		"Target":      g.mostly(addr),
		"SourceAddr":  g.mostly(addr),
		"Port":        g.mostly(1),
		"SourcePort":  g.mostly(1),
		"Nack":        g.mostly(true),
		"Meta":        g.mostly("record"),
		"State":       g.mostly(g.IntN(5)),
		"Vsn":         g.mostly(g.oneOf(versions, versions, versions[:g.IntN(6)])),
		"UserMsgLen":  20 << 20,
	}
}

// mostly returns usual, or sometimes a value of another size or type.
func (g gossipGenerator) mostly(usual any) any {
	if g.IntN(16) > 0 {
		return usual
	}
	return g.oneOf(nil, true, "", 0, -1, -1000, 1<<20, 20<<20, uint32(math.MaxUint32), make([]byte, 600), []int{1})
}

// checksummed wraps msg in memberlist's message 12.
func checksummed(msg []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{typeChecksummed}, crc32.ChecksumIEEE(msg)), msg...)
}
