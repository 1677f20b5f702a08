package netlab

import (
	"net"
	"slices"
	"testing"
	"time"
)

func TestImpairmentIsSeeded(t *testing.T) {
	i := Impairment{Loss: 0.3, Delay: 10 * time.Millisecond, Jitter: 5 * time.Millisecond, Seed: 7}
	type fate struct {
		lost  bool
		delay time.Duration
	}
	throw := func(d *impairer) (fates []fate, losses int) {
		for range 10_000 {
			lost, delay := d.next()
			fates = append(fates, fate{lost, delay})
			if lost {
				losses++
			}
			if delay < 5*time.Millisecond || delay > 15*time.Millisecond {
				t.Fatalf("delay = %v, want 5 to 15 ms", delay)
			}
		}
		return fates, losses
	}

	first, losses := throw(newImpairer(i, "a", "b"))
	if losses < 2800 || losses > 3200 {
		t.Errorf("%d of 10000 frames lost, want about 3000", losses)
	}
	if again, _ := throw(newImpairer(i, "a", "b")); !slices.Equal(first, again) {
		t.Error("the same seed gives another sequence")
	}
	if back, _ := throw(newImpairer(i, "b", "a")); slices.Equal(first, back) {
		t.Error("both directions have one fate")
	}

	i.Seed = 8
	if other, _ := throw(newImpairer(i, "a", "b")); slices.Equal(first, other) {
		t.Error("the seed changes nothing")
	}

	for _, bad := range []Impairment{{Loss: 1.5}, {Loss: -1}, {Delay: -1}, {Jitter: -1}} {
		if bad.check() == nil {
			t.Errorf("accepted the invalid impairment %+v", bad)
		}
	}
}

// udpPair opens a socket on each host, and gives a's socket the address of b's.
func udpPair(t *testing.T, a, b *Host) (from *net.UDPConn, to *net.UDPConn) {
	t.Helper()
	err := b.Do(func() (err error) {
		to, err = net.ListenUDP("udp", &net.UDPAddr{IP: b.Addr().AsSlice(), Port: 9000})
		return err
	})
	if err == nil {
		err = a.Do(func() (err error) {
			from, err = net.DialUDP("udp", nil, to.LocalAddr().(*net.UDPAddr))
			return err
		})
	}
	if err == nil {
		err = to.SetReadBuffer(4 << 20) // room for all packets of a test
	}
	if err != nil {
		t.Fatal(err)
	}
	return from, to
}

// arrivals sends n numbered packets from a to b and lists those that arrive. It then sends end markers
// until one of them arrives.
func arrivals(t *testing.T, a, b *Host, n int) (got []int) {
	t.Helper()
	from, to := udpPair(t, a, b)
	defer from.Close()
	defer to.Close()
	if err := to.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() {
		for buf := make([]byte, 100); ; {
			k, err := to.Read(buf)
			if err != nil || k != 2 {
				done <- err
				return
			}
			got = append(got, int(buf[0])<<8|int(buf[1]))
		}
	}()

	for i := range n {
		if _, err := from.Write([]byte{byte(i >> 8), byte(i)}); err != nil {
			t.Fatal(err)
		}
	}

	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		if _, err := from.Write([]byte("end")); err != nil {
			t.Fatal(err)
		}
		select {
		case <-tick.C:
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
			return got
		}
	}
}

func TestImpairLoss(t *testing.T) {
	t.Parallel()
	lab := newLab(t)
	a, b, c := newHost(t, lab, "a"), newHost(t, lab, "b"), newHost(t, lab, "c")
	// Neighbour entries are permanent, so that only the numbered packets are subject to random loss.
	for _, x := range []struct{ on, of *Host }{{a, b}, {b, a}} {
		run(t, x.on, "ip", "neigh", "replace", x.of.Addr().String(), "lladdr", x.of.cable.mac().String(), "dev", hostLink)
	}

	const n = 1000
	lossy := Impairment{Loss: 0.3, Seed: 42}
	if err := lab.Impair(a, b, lossy); err != nil {
		t.Fatal(err)
	}
	first := arrivals(t, a, b, n)
	if len(first) < n*60/100 || len(first) > n*80/100 {
		t.Errorf("%d of %d packets arrived, want about 700", len(first), n)
	}
	if !pings(b, c, 5) || !pings(c, a, 5) {
		t.Error("another way was impaired too")
	}

	if err := lab.Impair(a, b, lossy); err != nil {
		t.Fatal(err)
	}
	if again := arrivals(t, a, b, n); !slices.Equal(first, again) {
		t.Errorf("with the same seed, %d packets arrived after %d, or others", len(again), len(first))
	}

	// Partitioning and healing also work through the forwarder.
	if err := lab.Cut(a, b); err != nil {
		t.Fatal(err)
	}
	if pings(a, b, 1) {
		t.Error("a ping crossed a cut")
	}

	if err := lab.Heal(a, b); err != nil {
		t.Fatal(err)
	}
	if got := arrivals(t, a, b, n); len(got) != n {
		t.Errorf("%d of %d packets arrived after healing", len(got), n)
	}
}

func TestImpairDelay(t *testing.T) {
	lab := newLab(t)
	a, b := newHost(t, lab, "a"), newHost(t, lab, "b")
	if !pings(a, b, 5) {
		t.Fatal("a cannot ping b")
	}

	if err := lab.Impair(a, b, Impairment{Delay: 30 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	if !pings(a, b, 5) {
		t.Error("a cannot ping b over the impaired link")
	}
	if took := time.Since(start); took < 60*time.Millisecond {
		t.Errorf("a round trip took %v, want at least 60ms", took)
	}

	// A real TCP connection works, with its large segments and offloaded checksums.
	if err := lab.Impair(a, b, Impairment{Delay: time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	transfer(t, a, b, 3<<20, nil)

	if err := lab.Impair(a, b, Impairment{}); err != nil {
		t.Fatal(err)
	}
	if !pings(a, b, 5) {
		t.Error("no way after the impairment")
	}
}

// A full queue drops large frames while it still admits small ones, and ARP bypasses it.
func TestRateLimit(t *testing.T) {
	d := newImpairer(Impairment{Delay: time.Second, Rate: 8e6, Queue: 2500 * time.Microsecond}, "a", "b")
	large, small, arp := make([]byte, 1000), make([]byte, 125), make([]byte, 42)
	arp[12], arp[13] = 0x08, 0x06
	start := time.Now()

	for i, step := range []struct {
		after time.Duration
		frame []byte
		want  time.Duration // -1: dropped
	}{
		{0, large, 1001 * time.Millisecond},
		{0, large, 1002 * time.Millisecond},
		{0, large, -1},
		{0, small, 1002125 * time.Microsecond},
		{0, arp, 0},
		{time.Minute, large, 1001 * time.Millisecond},
	} {
		lost, got := d.fate(start.Add(step.after), step.frame)
		if lost {
			got = -1
		}
		if got != step.want {
			t.Errorf("frame %d: delay = %v, want %v", i, got, step.want)
		}
	}
}

func TestImpairKeepsJumboFrames(t *testing.T) {
	lab := newLab(t)
	var hosts []*Host
	for _, name := range []string{"a", "b"} {
		h, err := lab.Host(name, HostOptions{MTU: 9000})
		if err != nil {
			t.Fatal(err)
		}
		hosts = append(hosts, h)
	}

	if err := lab.Impair(hosts[0], hosts[1], Impairment{Delay: time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	run(t, hosts[0], "busybox", "ping", "-c", "1", "-W", "60", "-s", "8900", hosts[1].Addr().String())
}
