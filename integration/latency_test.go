package integration

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// setRTT gives the link between two hosts a round-trip time, and no other impairment.
func setRTT(t *testing.T, lab *netlab.Lab, a, b *netlab.Host, rtt time.Duration) {
	t.Helper()
	if err := lab.Impair(a, b, netlab.Impairment{Delay: rtt / 2}); err != nil {
		t.Fatal(err)
	}
}

// When the RTT suddenly rises to 2 s, every tool shows that latency, and none reports a loss or a dead host.
func TestSlowIsNotLost(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	// The delay line is added before the launch, because adding it loses frames, whereas changing it does not.
	setRTT(t, lab, hs[0], hs[1], 2*time.Millisecond)
	launchMesh(t, hs)
	waitPeers(t, hs...)
	setRTT(t, lab, hs[0], hs[1], 2*time.Second)

	shows := func(out, pattern string, atLeast float64) {
		t.Helper()
		m := regexp.MustCompile(`(?m)` + pattern).FindStringSubmatch(out)
		if m == nil {
			t.Fatalf("%s is not in\n%s", pattern, out)
		}
		if got, err := strconv.ParseFloat(m[1], 64); err != nil || got < atLeast {
			t.Errorf("%s: want at least %v", m[0], atLeast)
		}
	}

	shows(do(t, hs[0], "status", "connections"), `established .* direct .* mtu=1420 rtt=([0-9.]+)ms loss=0%`, 2000)
	metrics := sh(t, hs[0], "busybox wget -qO- http://127.0.0.1:6782/metrics")
	shows(metrics, `^weft_peer_round_trip_seconds\{.*\} (.+)$`, 2)
	shows(metrics, `^weft_peer_packet_loss_ratio\{.*\} (0)$`, 0)
	shows(metrics, `^weft_peer_up\{.*\} (.+)$`, 1)
	shows(do(t, hs[0], "ping", "-c", "1", "host2"), `^seq=1 rtt=([0-9.]+)ms direct`, 2000)
	shows(do(t, hs[0], "doctor", "host2"), `to host2: direct, ([0-9.]+) ms, MTU 1420`, 2000)
}

// A full queue that is limited in bytes drops large probes and admits small ones, like a hop with a low MTU.
func TestCongestionKeepsPathMTU(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	crosses(t, a, b, 30*time.Second)
	if err := lab.Impair(hs[0], hs[1], netlab.Impairment{Rate: 500e3, Queue: 50 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}

	var flood net.Conn
	if err := a.Do(func() (err error) {
		flood, err = net.Dial("udp4", b.addr+":9")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer flood.Close()

	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	// The flood has about six times the link's rate, and lasts for four scheduled probes.
	for range 4000 {
		<-tick.C
		// The write fails after each ICMP error.
		_, _ = flood.Write(make([]byte, 700))
	}
	if out := do(t, hs[0], "logs"); strings.Contains(out, "the path MTU has changed") {
		t.Errorf("congestion has changed the path MTU:\n%s", out)
	}
}

// Two hosts choose the relay with the shortest total path, and not the one that is nearest to either of them.
func TestRelayWithShortestPath(t *testing.T) {
	const ms = time.Millisecond
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "east", "west", "ada", "bob")
	east, west, ada, bob := hs[0], hs[1], hs[2], hs[3]
	launchMesh(t, hs)
	waitPeers(t, hs...)

	place := func(relay *netlab.Host, toAda, toBob time.Duration) {
		setRTT(t, lab, relay, ada, toAda)
		setRTT(t, lab, relay, bob, toBob)
	}
	bothUse := func(relay *netlab.Host) {
		t.Helper()
		for _, h := range []*netlab.Host{ada, bob} {
			took := eventually(t, 90*time.Second, h.Name()+" uses "+relay.Name(), func() error {
				if out := do(t, h, "status", "connections"); !strings.Contains(out, "via "+relay.Name()) {
					return errors.New(out)
				}
				return nil
			})
			t.Logf("%s uses %s after %v", h.Name(), relay.Name(), took.Round(ms))
		}
	}

	place(east, 2*ms, 400*ms)
	place(west, 60*ms, 60*ms)
	if err := lab.Cut(ada, bob); err != nil {
		t.Fatal(err)
	}
	a, b := attachWorkload(t, ada, "a"), attachWorkload(t, bob, "b")
	crosses(t, a, b, 30*time.Second)
	bothUse(west)

	place(east, 60*ms, 60*ms)
	place(west, 400*ms, 2*ms)
	bothUse(east)
	a.eventuallyPings(t, b.addr, 1)
}

// With --balance near, new connections follow the latency, whereas open ones and pinned clients stay.
//
//weft:stage any-docker
func TestVirtualIPNearReplicas(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "nsenter")
	lab := newLab(t)
	hs := networkHosts(t, lab, "host1", "host2", "host3")
	waitPeers(t, hs...)
	const near, far = time.Millisecond, 100 * time.Millisecond
	setRTT(t, lab, hs[0], hs[1], near)
	setRTT(t, lab, hs[0], hs[2], far)

	client := onNetwork(t, hs[0], "client")
	for name, h := range map[string]*netlab.Host{"two": hs[1], "three": hs[2]} {
		replica := balancedContainer(t, h, name, "api,ftp")
		replica.greet(t)
		replica.echo(t)
	}
	// Its label gives only ftp client affinity.
	onNetwork(t, hs[2], "sticky", "--label", "weft.balance=ftp", "--label", "weft.balance.affinity=client").greet(t)
	client.addresses(t, "tasks.ftp", "10.", 3)
	api, ftp := client.addresses(t, "api", "250.", 1)[0], client.addresses(t, "ftp", "250.", 1)[0]

	always := func(virtual, replica string) (err error) {
		client.inside(t, func() error {
			for i := 0; i < 15 && err == nil; i++ {
				if name, problem := greeting(virtual); name != replica {
					err = fmt.Errorf("connection %d reached %q: %v", i+1, name, problem)
				}
			}
			return nil
		})
		return err
	}

	// By default, distance does not matter.
	distant := client.connectTo(t, api, "three")

	do(t, hs[0], "set", "--balance", "near")
	eventually(t, time.Minute, "only the near replica gets connections", func() error { return always(api, "two") })
	if err := always(ftp, "two"); err != nil {
		t.Fatalf("with client affinity: %v", err)
	}
	open := client.connectTo(t, api, "two")

	setRTT(t, lab, hs[0], hs[1], far)
	setRTT(t, lab, hs[0], hs[2], near)
	eventually(t, time.Minute, "new connections follow the latency", func() error { return always(api, "three") })
	if err := always(ftp, "two"); err != nil {
		t.Errorf("the pinned client has moved: %v", err)
	}
	for _, c := range []net.Conn{distant, open} {
		_, err := c.Write([]byte{1})
		if err == nil {
			err = c.SetReadDeadline(time.Now().Add(time.Minute))
		}
		if err == nil {
			_, err = c.Read(make([]byte, 1))
		}
		if err != nil {
			t.Errorf("an open connection has ended: %v", err)
		}
	}
}
