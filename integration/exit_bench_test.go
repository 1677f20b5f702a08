package integration

import (
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
)

// TestExitBench compares one TCP stream through an exit node with one through an ordinary route. Both have the same
// client, gateway, links and server, and differ only in the server's address.
func TestExitBench(t *testing.T) {
	testenv.Bench(t, "bench-exit")
	l := newRentedLab(t)
	on(t, l.internet, "ip addr add "+lanMachine+"/32 dev eth0")
	l.launch(t)
	do(t, l.rented, "expose", "--route", lanPrefix)
	do(t, l.rented, "expose", "--route", "0.0.0.0/0", "--network", "weft")
	do(t, l.home, "set", "--accept-routes", "--accept-exit=weft")

	client := attachWorkload(t, l.home, "client")
	servers := []string{strangerAddr, lanMachine}
	for _, server := range servers {
		seenAs(t, client, server, rentedPublicAddr)
	}

	// The two take turns to go first, so that neither profits from its position.
	for _, direction := range []string{"upload", "download"} {
		rates := map[string][]float64{}
		for range testenv.Size(t, 31) {
			slices.Reverse(servers)
			for _, server := range servers {
				sender, receiver := connectedEnds(t, client, l.internet, server)
				if direction == "download" {
					sender, receiver = receiver, sender
				}
				rates[server] = append(rates[server], streamMbits(t, sender, receiver))
			}
		}

		exit, route := rates[strangerAddr], rates[lanMachine]
		ratio := middleRatio(exit, route)
		t.Logf("%-8s exit %.0f Mbit/s (%.0f–%.0f), route %.0f Mbit/s (%.0f–%.0f), median ratio %.2f", direction,
			middle(exit), slices.Min(exit), slices.Max(exit),
			middle(route), slices.Min(route), slices.Max(route), ratio)
		const limit = 0.9
		if testenv.ChecksTiming() && ratio < limit {
			t.Errorf("%s: the exit reaches %.2f of the route's rate, want at least %v", direction, ratio, limit)
		}
	}
}

// connectedEnds returns both ends of a new TCP connection to one of a server's addresses.
func connectedEnds(t *testing.T, client, server doer, addr string) (dialed, accepted net.Conn) {
	t.Helper()
	var listener net.Listener
	err := server.Do(func() (err error) {
		listener, err = net.Listen("tcp4", addr+":0")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	err = client.Do(func() (err error) {
		dialed, err = net.DialTimeout("tcp4", listener.Addr().String(), time.Minute)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	accepted, err = listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return dialed, accepted
}

// streamMbits sends for a quarter of a second, closes both ends, and returns the receiver's rate in Mbit/s.
func streamMbits(t *testing.T, sender, receiver net.Conn) float64 {
	t.Helper()
	defer receiver.Close()
	began := time.Now()
	sender.SetDeadline(began.Add(250 * time.Millisecond))
	receiver.SetDeadline(began.Add(time.Minute))

	go func() {
		defer sender.Close()
		block := make([]byte, 1<<20)
		for {
			if _, err := sender.Write(block); err != nil {
				return
			}
		}
	}()

	received, err := io.Copy(io.Discard, receiver)
	if err != nil {
		t.Fatal(err)
	}
	return 8 * float64(received) / float64(time.Since(began).Microseconds())
}
