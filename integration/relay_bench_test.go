package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestRelayThroughputBench compares the throughput between two hosts through a relay and over the direct path. The two
// alternate, because the machine's load varies.
func TestRelayThroughputBench(t *testing.T) {
	testenv.Bench(t, "bench-reach")
	netlab.Require(t, "root")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "hub", "ada", "bob")
	launchMesh(t, hs)
	a, b := attachWorkload(t, hs[1], "a"), attachWorkload(t, hs[2], "b")
	crosses(t, a, b, 30*time.Second)

	const rounds = 3
	for _, link := range []string{"100 Mbit/s", "no limit"} {
		var direct, relayed float64
		for _, h := range hs {
			if link == "no limit" {
				sh(t, h, "tc qdisc del dev eth0 root")
			} else {
				sh(t, h, "tc qdisc add dev eth0 root tbf rate 100mbit burst 256k latency 50ms")
			}
		}

		for range rounds {
			isReached(t, hs[1], "bob", "direct")
			isReached(t, hs[2], "ada", "direct")
			direct += transfer(t, a, b, 5*time.Second) / rounds

			if err := lab.Cut(hs[1], hs[2]); err != nil {
				t.Fatal(err)
			}
			crosses(t, a, b, 30*time.Second)
			isReached(t, hs[1], "bob", "relay")
			isReached(t, hs[2], "ada", "relay")
			relayed += transfer(t, a, b, 5*time.Second) / rounds
			if err := lab.Heal(hs[1], hs[2]); err != nil {
				t.Fatal(err)
			}
		}
		fmt.Printf("TCP, links with %s: direct %.0f Mbit/s, relayed %.0f Mbit/s, %.2f of it\n", link, direct, relayed, relayed/direct)
	}
}

// transfer sends over TCP for the given duration, and returns the throughput in Mbit/s.
func transfer(t *testing.T, from, to *workload, during time.Duration) float64 {
	t.Helper()
	var ln net.Listener
	if err := to.Do(func() (err error) { ln, err = net.Listen("tcp4", to.addr+":0"); return err }); err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	go func() {
		var c net.Conn
		err := from.Do(func() (err error) { c, err = net.Dial("tcp4", ln.Addr().String()); return err })
		if err != nil {
			ln.Close()
			return
		}
		defer c.Close()
		for block := make([]byte, 1<<18); err == nil; {
			_, err = c.Write(block)
		}
	}()

	c, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	begin := time.Now()
	defer context.AfterFunc(t.Context(), func() { c.Close() })()
	_ = c.SetReadDeadline(begin.Add(during))
	n, err := io.Copy(io.Discard, c)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("after %d bytes: %v", n, err)
	}
	return float64(n) * 8 / 1e6 / time.Since(begin).Seconds()
}
