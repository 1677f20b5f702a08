package wireguard

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"testing"
)

// Many concurrent streams arrive intact in both directions, for any pair of devices and any number of threads.
func TestConcurrentTCPStreams(t *testing.T) {
	for name, set := range map[string]func(a, b *testHost){
		"one queue":              func(a, b *testHost) { a.queues, b.queues = 1, 1 },
		"four queues":            func(a, b *testHost) { a.queues, b.queues = 4, 4 },
		"wireguard-go begins":    func(a, _ *testHost) { a.kind = WireGuardGo },
		"wireguard-go is called": func(_, b *testHost) { b.kind = WireGuardGo },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := newPair(t)
			set(a, b)
			connect(t, a, b)
			text := make4MB()
			ln := b.listenTCP(netip.AddrPortFrom(b.inner, 9000))

			var all sync.WaitGroup
			all.Go(func() {
				for range 4 {
					c, err := ln.Accept()
					if err != nil {
						t.Error(err)
						return
					}
					all.Go(func() { exchange(t, c, text) })
				}
			})
			for range 4 {
				c := a.dialTCP(netip.AddrPortFrom(b.inner, 9000))
				all.Go(func() { exchange(t, c, text) })
			}
			all.Wait()

			noLoss(t, load(t, a, b))
		})
	}
}

func make4MB() []byte {
	b := make([]byte, 4<<20)
	for i := range b {
		b[i] = byte(rand.Uint32())
	}
	return b
}

// exchange sends a text, and expects to receive the same text.
func exchange(t *testing.T, c net.Conn, text []byte) {
	defer c.Close()
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		if _, err := c.Write(text); err != nil {
			t.Error(err)
		}
	})

	got := make([]byte, len(text))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, text) {
		t.Errorf("the received data differs from what was sent: %v", err)
	}
}

func (h *testHost) listenTCP(at netip.AddrPort) (ln net.Listener) {
	h.t.Helper()
	h.must("listen", func() (err error) {
		ln, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
		return err
	})
	h.t.Cleanup(func() { ln.Close() })
	return ln
}

func (h *testHost) dialTCP(to netip.AddrPort) (c net.Conn) {
	h.t.Helper()
	h.must("dial", func() (err error) {
		c, err = net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(to))
		return err
	})
	return c
}
