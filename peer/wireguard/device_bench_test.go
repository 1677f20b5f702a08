package wireguard

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"weft/dev/bench/measure"
)

// BenchmarkDevices measures the CPU time that both devices need to encrypt a packet on one host and decrypt it on the
// other. It runs in closed loops, so the results are valid on a busy machine too.
func BenchmarkDevices(b *testing.B) {
	for _, kind := range []Datapath{WireGuardGo, Userspace} {
		b.Run(string(kind), func(b *testing.B) {
			here, there := newPair(b)
			here.kind, there.kind = kind, kind
			connect(b, here, there)
			b.Run("bulk", func(b *testing.B) { benchBulk(b, here, there) })
			b.Run("small", func(b *testing.B) { benchSmall(b, here, there) })
		})
	}
}

// benchBulk sends a megabyte over TCP, and waits until all of it has arrived.
func benchBulk(b *testing.B, here, there *testHost) {
	const size, packet = 1 << 20, 1420 - 52
	ln := there.listenTCP(netip.AddrPortFrom(there.inner, 9000))
	var server sync.WaitGroup
	defer server.Wait()
	server.Go(func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		got := make([]byte, size)
		for {
			if _, err := io.ReadFull(c, got); err != nil {
				return
			}
			if _, err := c.Write(got[:1]); err != nil {
				return
			}
		}
	})

	c := here.dialTCP(netip.AddrPortFrom(there.inner, 9000))
	defer c.Close()
	text, ack := make([]byte, size), make([]byte, 1)
	reportCPU(b, here, there, size/packet, func() error {
		if _, err := c.Write(text); err != nil {
			return err
		}
		_, err := io.ReadFull(c, ack)
		return err
	})
}

// benchSmall sends packets of 64 bytes, and waits until all of them have been echoed.
func benchSmall(b *testing.B, here, there *testHost) {
	const batch = 32
	to := netip.AddrPortFrom(there.inner, 7)
	echo, conn := there.listen(to), here.listen(netip.AddrPortFrom(here.inner, 0))
	go func() {
		buf := make([]byte, 100)
		for {
			n, from, err := echo.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			_, _ = echo.WriteToUDPAddrPort(buf[:n], from)
		}
	}()

	text, buf := bytes.Repeat([]byte("x"), 64-28), make([]byte, 100)
	reportCPU(b, here, there, 2*batch, func() error {
		for range batch {
			if _, err := conn.WriteToUDPAddrPort(text, to); err != nil {
				return err
			}
		}
		// The deadline ends the round if a packet is lost.
		_ = conn.SetReadDeadline(time.Now().Add(time.Second))
		for range batch {
			if _, err := conn.Read(buf); err != nil {
				return err
			}
		}
		return nil
	})
}

func reportCPU(b *testing.B, here, there *testHost, packets int, round func() error) {
	cpu := func() (sum time.Duration) {
		for _, h := range []*testHost{here, there} {
			p, err := readPIDFile(h.runDir)
			if err != nil {
				b.Fatal(err)
			}
			used, err := measure.CPUTime(p.pid)
			if err != nil {
				b.Fatal(err)
			}
			sum += used
		}
		return sum
	}

	rounds := 0
	before := cpu()
	for b.Loop() {
		if err := round(); err != nil {
			if ne, ok := err.(net.Error); !ok || !ne.Timeout() {
				b.Fatal(err)
			}
		}
		rounds++
	}
	b.ReportMetric((cpu()-before).Seconds()*1e6/float64(rounds*packets), "cpu-µs/packet")
}
