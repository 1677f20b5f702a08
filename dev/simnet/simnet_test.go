package simnet

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var (
	addrA = netip.MustParseAddr("192.168.48.11")
	addrB = netip.MustParseAddr("192.168.48.12")
	portB = netip.AddrPortFrom(addrB, 7)
)

func pair(t *testing.T, seed uint64) (*Net, *Host, *Host) {
	t.Helper()
	n := New(seed)
	return n, n.Host("a", addrA), n.Host("b", addrB)
}

func bubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	if raceEnabled {
		t.Skip("bubbles crash the race detector: run without -race")
	}
	synctest.Test(t, f)
}

func stream(t *testing.T, a, b *Host) (net.Conn, net.Conn) {
	t.Helper()
	ln, err := b.Listen(t.Context(), portB)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	c, err := a.Dial(t.Context(), portB)
	if err != nil {
		t.Fatal(err)
	}
	s, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return c, s
}

func TestStreamKeepsOrderThroughLossAndPartition(t *testing.T) {
	t.Run("lossy, in virtual time", func(t *testing.T) {
		bubble(t, func(t *testing.T) {
			streamKeepsOrder(t, Link{Loss: 0.3, Jitter: 3 * time.Millisecond}, 600<<10) // more than the window
		})
	})
	t.Run("in real time", func(t *testing.T) { streamKeepsOrder(t, Link{Jitter: time.Millisecond}, 600<<10) })
}

func streamKeepsOrder(t *testing.T, l Link, size int) {
	n, a, b := pair(t, 7)
	n.SetDefault(l)
	client, server := stream(t, a, b)
	defer server.Close()

	go func() {
		for i := 0; i < size; i += 1 << 10 {
			piece := make([]byte, 1<<10)
			for j := range piece {
				piece[j] = byte(i>>10 + j)
			}
			if i == size/2 {
				n.Cut(a, b)
				time.AfterFunc(50*time.Millisecond, func() { n.Heal(a, b) })
			}
			if _, err := client.Write(piece); err != nil {
				t.Error(err)
				return
			}
		}
		client.Close()
	}()

	got, err := io.ReadAll(server)
	if err != nil || len(got) != size {
		t.Fatalf("%d bytes of %d: %v", len(got), size, err)
	}
	for i, x := range got {
		if x != byte(i>>10+i&1023) {
			t.Fatalf("byte %d is wrong", i)
		}
	}
}

// Each further loss of the same packet doubles the delay, as TCP's retransmission timer does.
func TestStreamRetransmissionBacksOff(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n, a, b := pair(t, 1)
		client, server := stream(t, a, b)
		healed := func(after time.Duration, f func()) time.Duration {
			start := time.Now()
			n.CutOneWay(a, b)
			time.AfterFunc(after, func() { n.Heal(a, b) })
			f()
			return time.Since(start)
		}

		took := healed(1300*time.Millisecond, func() {
			if _, err := client.Write([]byte("x")); err != nil {
				t.Error(err)
			}
			if _, err := server.Read(make([]byte, 1)); err != nil {
				t.Error(err)
			}
		})
		// The byte is sent at 0, 200, 600 and 1400 ms.
		if want := 1401 * time.Millisecond; took != want {
			t.Errorf("a lost byte takes %v, want %v", took, want)
		}

		ln, err := b.Listen(t.Context(), portB)
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		took = healed(2*time.Second, func() {
			if _, err := a.Dial(t.Context(), portB); err != nil {
				t.Error(err)
			}
		})
		// A SYN is sent at 0, 1 and 3 s.
		if want := 3002 * time.Millisecond; took != want {
			t.Errorf("a lost dial takes %v, want %v", took, want)
		}
	})
}

// A stream's sender hears from the receiver only through acknowledgements, which take the reverse path.
func TestAcknowledgementsUseReversePath(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n, a, b := pair(t, 1)
		client, server := stream(t, a, b)
		defer server.Close()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		silent := func() time.Duration {
			age, _ := a.LastReceive(addrB)
			return age
		}

		n.SetLink(b, a, Link{Delay: time.Second})
		time.Sleep(time.Minute)
		if _, err := client.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(900 * time.Millisecond)
		if silent() < time.Minute {
			t.Errorf("an acknowledgement took %v less than a second", silent())
		}
		time.Sleep(200 * time.Millisecond)
		if silent() > 100*time.Millisecond {
			t.Errorf("no acknowledgement for %v", silent())
		}

		n.CutOneWay(b, a)
		time.Sleep(time.Minute)
		_ = client.SetWriteDeadline(time.Now().Add(time.Minute))
		wrote, err := client.Write(make([]byte, 2*streamWindow))
		if wrote != streamWindow || !errors.Is(err, os.ErrDeadlineExceeded) || silent() < 2*time.Minute {
			t.Errorf("without a way back: %d bytes written, %v; heard %v ago", wrote, err, silent())
		}
		if age, _ := b.LastReceive(addrA); age > time.Minute {
			t.Errorf("the sender does not repeat what is not acknowledged, for %v", age)
		}

		n.Heal(a, b)
		_ = client.SetWriteDeadline(time.Now().Add(3 * time.Minute))
		if wrote, err := client.Write(make([]byte, 2*streamWindow)); err != nil {
			t.Errorf("healed: %d bytes written, %v", wrote, err)
		}
	})
}

// Data that a machine had not delivered when it lost power is not retransmitted after it restarts.
func TestCrashStopsRetransmissions(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n, a, b := pair(t, 1)
		client, server := stream(t, a, b)
		n.CutOneWay(a, b)
		if _, err := client.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}

		a.Crash()
		a.Up()
		n.Heal(a, b)
		_ = server.SetReadDeadline(time.Now().Add(time.Minute))
		if n, err := server.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%d bytes came from before the crash, %v", n, err)
		}
		if age, _ := b.LastReceive(addrA); age < time.Minute {
			t.Errorf("something came %v ago", age)
		}
	})
}

// exchange sends 400 numbered datagrams, a millisecond apart, and returns those that arrive, in order of arrival.
func exchange(t *testing.T, seed uint64, l Link, before func(n *Net, a, b *Host)) (got []int, took time.Duration, sent Traffic) {
	t.Helper()
	n, a, b := pair(t, seed)
	n.SetDefault(l)
	sender, err := a.ListenPacket(t.Context(), netip.AddrPortFrom(addrA, 7))
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close()
	receiver, err := b.ListenPacket(t.Context(), portB)
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()
	if before != nil {
		before(n, a, b)
	}

	start := time.Now()
	for i := range 400 {
		time.Sleep(time.Millisecond)
		if _, err := sender.WriteTo([]byte{byte(i >> 8), byte(i)}, net.UDPAddrFromAddrPort(portB)); err != nil {
			t.Fatal(err)
		}
	}

	_ = receiver.SetReadDeadline(time.Now().Add(time.Minute))
	for {
		buf := make([]byte, 10)
		if _, from, err := receiver.ReadFrom(buf); err != nil {
			return got, took, a.Sent()
		} else if from.String() != "192.168.48.11:7" {
			t.Fatalf("from %v", from)
		}
		got, took = append(got, int(buf[0])<<8|int(buf[1])), time.Since(start)
	}
}

func TestErrorsAreOpErrors(t *testing.T) {
	_, a, b := pair(t, 1)
	refused := func(err error, what error, op string) {
		t.Helper()
		oe, ok := err.(*net.OpError)
		if !ok || oe.Op != op || !errors.Is(err, what) {
			t.Errorf("%#v, want %s: %v", err, op, what)
		}
	}

	_, err := a.Dial(t.Context(), portB)
	refused(err, syscall.ECONNREFUSED, "dial")

	client, server := stream(t, a, b)
	_ = client.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err = client.Read(make([]byte, 1))
	refused(err, os.ErrDeadlineExceeded, "read")

	_ = client.SetReadDeadline(time.Time{})
	b.Kill()
	_, err = client.Read(make([]byte, 1))
	refused(err, syscall.ECONNRESET, "read")
	_, err = server.Read(make([]byte, 1))
	refused(err, net.ErrClosed, "read")
	_, err = client.Write([]byte("x"))
	refused(err, syscall.EPIPE, "write")
}

func TestCrashIsSilent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, a, b := pair(t, 1)
		client, _ := stream(t, a, b)
		b.Crash()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		_, err := a.Dial(ctx, portB)
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != time.Second {
			t.Errorf("dial a dead host: %v after %v", err, time.Since(start))
		}

		if _, err := client.Write(make([]byte, 100)); err != nil {
			t.Errorf("write towards a dead host: %v", err)
		}
		_ = client.SetDeadline(time.Now().Add(time.Minute))
		if _, err := client.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read from a dead host: %v", err)
		}
		if _, err := client.Write(make([]byte, 2*streamWindow)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("write over the window: %v", err)
		}
	})
}

func TestDatagrams(t *testing.T) {
	run := func(name string, f func(t *testing.T)) {
		t.Run(name, func(t *testing.T) { bubble(t, f) })
	}

	run("perfect link", func(t *testing.T) {
		got, _, sent := exchange(t, 1, Link{}, nil)
		if len(got) != 400 {
			t.Errorf("%d datagrams arrive, want 400", len(got))
		}
		if want := (Traffic{Datagrams: 400, DatagramBytes: 800}); sent != want {
			t.Errorf("counted %+v, want %+v", sent, want)
		}
	})

	run("loss", func(t *testing.T) {
		lossy := Link{Loss: 0.2}
		got, _, sent := exchange(t, 1, lossy, nil)
		if len(got) < 280 || len(got) > 360 {
			t.Errorf("%d datagrams arrive, want 280 to 360", len(got))
		}
		if got := sent.Packets(); got != 400 {
			t.Errorf("packets counted = %v, want 400", got)
		}
		if again, _, _ := exchange(t, 1, lossy, nil); !slices.Equal(again, got) {
			t.Error("the same seed loses others")
		}
		if other, _, _ := exchange(t, 2, lossy, nil); slices.Equal(other, got) {
			t.Error("another seed loses the same")
		}
	})

	run("cut", func(t *testing.T) {
		if got, _, _ := exchange(t, 1, Link{Cut: true}, nil); len(got) != 0 {
			t.Errorf("%d arrive through a cut", len(got))
		}
	})

	run("duplicates", func(t *testing.T) {
		got, _, _ := exchange(t, 1, Link{Dup: 0.1}, nil)
		if len(got) < 420 || len(got) > 460 {
			t.Errorf("%d datagrams arrive, want 420 to 460", len(got))
		}
		distinct := slices.Compact(slices.Sorted(slices.Values(got)))
		if len(distinct) != 400 {
			t.Errorf("len(distinct) = %v, want 400", len(distinct))
		}
	})

	run("jitter", func(t *testing.T) {
		got, _, _ := exchange(t, 1, Link{Jitter: 10 * time.Millisecond}, nil)
		if len(got) != 400 {
			t.Errorf("%d datagrams arrive, want 400", len(got))
		}
		if slices.IsSorted(got) {
			t.Error("the datagrams arrive in order, want some reordered")
		}
	})

	run("delay", func(t *testing.T) {
		got, _, _ := exchange(t, 1, Link{Delay: 10 * time.Millisecond}, nil)
		if !slices.IsSorted(got) {
			t.Error("reordered without jitter")
		}
	})
}

// While a host is paused, its incoming and outgoing traffic is queued.
func TestPause(t *testing.T) {
	bubble(t, func(t *testing.T) {
		for name, pick := range map[string]func(a, b *Host) *Host{
			"sender":   func(a, _ *Host) *Host { return a },
			"receiver": func(_, b *Host) *Host { return b },
		} {
			got, took, _ := exchange(t, 1, Link{Delay: time.Millisecond}, func(_ *Net, a, b *Host) { pick(a, b).Pause(3 * time.Second) })
			if len(got) != 400 || took < 3*time.Second || took > 3*time.Second+2*time.Millisecond {
				t.Errorf("the %s stands still: %d arrive, after %v", name, len(got), took)
			}

			_, a, b := pair(t, 1)
			client, server := stream(t, a, b)
			pick(a, b).Pause(3 * time.Second)
			start := time.Now()
			_, err := client.Write([]byte("x"))
			if _, e := server.Read(make([]byte, 1)); err != nil || e != nil || time.Since(start) < 3*time.Second {
				t.Errorf("the %s of a stream stands still: %v, %v after %v", name, err, e, time.Since(start))
			}
		}
	})
}

func TestStreamIsCounted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, a, b := pair(t, 1)
		client, server := stream(t, a, b)
		before := a.Sent()

		if _, err := client.Write(make([]byte, 3*segmentSize+1)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(server, make([]byte, 3*segmentSize+1)); err != nil {
			t.Fatal(err)
		}
		if got := a.Sent().Sub(before); got != (Traffic{Segments: 4, StreamBytes: 3*segmentSize + 1}) {
			t.Errorf("counted %+v", got)
		}
		// The receiver sends the SYN-ACK, and an ACK for every second segment.
		if got := b.Sent(); got != (Traffic{Segments: 1 + 2}) {
			t.Errorf("the other side counted %+v", got)
		}
	})
}

func TestGateBlocksConnections(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n, a, b := pair(t, 1)
		ln, err := b.Listen(t.Context(), netip.AddrPortFrom(netip.IPv6Unspecified(), 7))
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()

		n.SetGate(func(src, dst netip.Addr) bool { return src == addrB })
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if _, err := a.Dial(ctx, portB); err == nil {
			t.Error("the gate is open")
		}

		n.SetGate(nil)
		if _, err := a.Dial(t.Context(), portB); err != nil {
			t.Error(err)
		}
		if age, ok := b.LastReceive(addrA); !ok || age > time.Minute {
			t.Errorf("heard %v ago, %v", age, ok)
		}
	})
}
