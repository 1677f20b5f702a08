package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestPathMTUBlackHole connects two hosts whose NICs have an MTU of 1,500 through a hop with an MTU of 1,400 that drops
// larger packets silently, like a third-party tunnel that blocks ICMP.
//
//weft:stage kernel-hosts
func TestPathMTUBlackHole(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	narrow := func(mtu int) {
		t.Helper()
		if err := lab.Impair(hs[0], hs[1], netlab.Impairment{MTU: mtu}); err != nil {
			t.Fatal(err)
		}
	}
	narrow(1400)
	launchMesh(t, hs)
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")

	// A connection that starts before the path MTU is discovered must also complete.
	a.sends(t, b, 20<<20)
	b.sends(t, a, 20<<20)
	a.asks(t, b, 1400)
	for _, h := range hs {
		showsMTU(t, h, "1328") // the largest multiple of 16 that fits into 1,400 bytes with WireGuard's overhead
	}

	t.Run("multicast", func(t *testing.T) {
		member := b.listens(t, "239.1.2.3", 7000)
		// 1,250 bytes is the most that fits into the path, and 1,342 into the device. MPEG-TS uses 1,316.
		for _, size := range []int{1250, 1251, 1316, 1342, 1343, 1392, 8000} {
			a.tells(t, "239.1.2.3:7000", strings.Repeat("x", size), member)
		}
	})

	narrow(0)
	for _, h := range hs {
		showsMTU(t, h, "1420")
	}

	narrow(1400)
	// The new workload has no cached path MTU yet.
	attachWorkload(t, hs[0], "c").sends(t, b, 20<<20)
}

// TestJumboFrames connects two hosts with an MTU of 9,000 and a third with an MTU of 1,500.
//
//weft:stage kernel-hosts
func TestJumboFrames(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{MTU: 9000}, "jumbo1", "jumbo2")
	hs = append(hs, newHosts(t, lab, netlab.HostOptions{}, "plain")...)
	// The other jumbo host must discover this path MTU.
	sh(t, hs[0], "ip route add "+hs[2].Addr().String()+" dev eth0 mtu 1500")
	// This address is also advertised, but not used.
	sh(t, hs[1], "ip addr add 192.168.48.99/24 dev eth0")
	sh(t, hs[0], "ip route add 192.168.48.99 dev eth0 mtu 1300")
	launchMesh(t, hs)
	a, b, c := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[2], "c")

	for _, h := range hs[:2] {
		showsMTU(t, h, "8920")
		showsMTU(t, h, "1408") // in steps of 16
	}
	showsMTU(t, hs[2], "1420")
	a.asks(t, b, 8800)
	for _, w := range []*workload{a, b} {
		w.sends(t, c, 20<<20)
		c.sends(t, w, 20<<20)
	}
	a.sends(t, b, 20<<20)

	// A restarted router does not change the MTU, even briefly.
	changes, err := hs[0].Start("changes", "ip", "monitor", "link")
	if err != nil {
		t.Fatal(err)
	}
	killRouter(t, hs[0])
	do(t, hs[0], "launch")
	showsMTU(t, hs[0], "8920")
	a.asks(t, b, 8800)
	// This change is a marker, which is reported after all earlier changes.
	sh(t, hs[0], "ip link set lo mtu 60000")
	eventually(t, time.Minute, "the monitor has reported all changes", func() error {
		if !strings.Contains(changes.Log(), "mtu 60000") {
			return errors.New(changes.Log())
		}
		return nil
	})
	for line := range strings.Lines(changes.Log()) {
		if strings.Contains(line, "weftwg") && !strings.Contains(line, "mtu 8920") {
			t.Errorf("the tunnel's MTU changed from 8920: %s", line)
		}
	}
}

// showsMTU waits until one of a host's connections shows the given MTU.
func showsMTU(t *testing.T, h *netlab.Host, mtu string) {
	t.Helper()
	took := eventually(t, time.Minute, h.Name()+" shows mtu="+mtu, func() error {
		out, _, err := h.Run(weft, "status", "connections")
		if err == nil && !strings.Contains(out, " mtu="+mtu) {
			err = errors.New(out)
		}
		return err
	})
	t.Logf("%s shows mtu=%s after %v", h.Name(), mtu, took.Round(time.Millisecond))
}

// sends transfers n bytes over TCP to another workload, which checks the count.
func (w *workload) sends(t *testing.T, to *workload, n int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	var ln net.Listener
	if err := to.Do(func() (err error) { ln, err = net.Listen("tcp", net.JoinHostPort(to.addr, "0")); return err }); err != nil {
		t.Fatal(err)
	}
	defer context.AfterFunc(ctx, func() { ln.Close() })()
	defer ln.Close()
	got := make(chan error, 1)
	go func() {
		c, err := ln.Accept()
		if err != nil {
			got <- err
			return
		}
		defer c.Close()
		defer context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })()
		k, err := io.Copy(io.Discard, c)
		if err == nil && k != n {
			err = fmt.Errorf("%d of %d bytes", k, n)
		}
		got <- err
	}()

	begin := time.Now()
	var c net.Conn
	err := w.Do(func() (err error) { c, err = new(net.Dialer).DialContext(ctx, "tcp", ln.Addr().String()); return err })
	if err == nil {
		defer c.Close()
		defer context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })()
		_, err = io.CopyN(c, zeros{}, n)
		c.Close()
	}
	if err := errors.Join(err, <-got); err != nil {
		t.Fatalf("%s sends %d bytes to %s: %v", w.Name(), n, to.Name(), err)
	}
	t.Logf("%s sent %d bytes to %s in %v", w.Name(), n, to.Name(), time.Since(begin).Round(time.Millisecond))
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }

// asks sends a UDP datagram of n bytes to another workload until it is echoed. The first may be lost, and only teach
// the workload's kernel that it must fragment.
func (w *workload) asks(t *testing.T, of *workload, n int) {
	t.Helper()
	var echo net.PacketConn
	if err := of.Do(func() (err error) { echo, err = net.ListenPacket("udp", net.JoinHostPort(of.addr, "0")); return err }); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	defer func() { echo.Close(); <-ended }()
	go func() {
		defer close(ended)
		buf := make([]byte, 65535)
		for {
			n, from, err := echo.ReadFrom(buf)
			if err != nil {
				return
			}
			echo.WriteTo(buf[:n], from)
		}
	}()

	var c net.Conn
	if err := w.Do(func() (err error) { c, err = net.Dial("udp", echo.LocalAddr().String()); return err }); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	eventually(t, 20*time.Second, fmt.Sprintf("a datagram of %d bytes comes back", n), func() error {
		c.Write(make([]byte, n))
		c.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
		k, err := c.Read(make([]byte, 65535))
		if err == nil && k != n {
			err = fmt.Errorf("%d bytes came back", k)
		}
		return err
	})
}
