package integration

import (
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"weft/dev/bench/measure"
	"weft/dev/bench/tcpload"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// publisher is one way to publish a container's port on its host.
type publisher struct {
	name string
	at   netip.AddrPort
	pid  int // of the proxy; 0 if the kernel forwards the packets
	// router is the PID of weft's router if the proxy is a forwarder. Its CPU time counts too.
	router int
}

// cpuTime returns what the publisher's processes have used. That omits the tunnel device.
func (p publisher) cpuTime(t *testing.T) time.Duration {
	pids := slices.DeleteFunc([]int{p.pid, p.router}, func(pid int) bool { return pid == 0 })
	used, err := measure.CPUTime(pids...)
	if err != nil {
		t.Fatal(err)
	}
	return used
}

// With WEFT_TIMING=1, the benchmark enforces these limits.
const (
	maxIdleForwarderMiB  = 9.5 // of anonymous memory: 10 MB
	minRateOfLastRelease = 0.95
)

// publishLab has a client on the LAN of the hosts that publish ports.
type publishLab struct {
	client *netlab.Host

	dnat, dockerProxy, haproxy    publisher
	weft, restricted, lastRelease publisher
	remote, remoteLastRelease     publisher // only these have their backend on another host
}

func (l *publishLab) all() []publisher {
	return []publisher{l.dnat, l.dockerProxy, l.haproxy, l.weft, l.restricted, l.lastRelease, l.remote, l.remoteLastRelease}
}

var newConnections = tcpload.Load{Connections: 16, ReplySize: 100}

// TestPublishBench compares `weft expose --publish` with docker-proxy, HAProxy in TCP mode and the last release.
// Docker's DNAT, which needs no proxy, is the limit.
func TestPublishBench(t *testing.T) {
	testenv.Bench(t, "bench-publish")
	rounds := testenv.Size(t, 9)
	l := newPublishLab(t)

	// Memory comes first, because the heaps that load has grown would hide the cost of a connection.
	t.Run("memory", func(t *testing.T) {
		for _, p := range []publisher{l.dockerProxy, l.haproxy, l.weft, l.lastRelease} {
			l.reportIdleMemory(t, p)
		}
	})

	t.Run("rates", func(t *testing.T) {
		all := l.all()
		l.compareRates(t, "requests/s", tcpload.Load{Connections: 16, ReplySize: 100, Reuse: true}, all, rounds)
		l.compareRates(t, "connections/s", newConnections, all, rounds)
		l.compareRates(t, "200 kB replies/s", tcpload.Load{Connections: 4, ReplySize: 200_000}, all, rounds)
		l.compareRates(t, "stream, MB/s", tcpload.Load{Connections: 1, ReplySize: math.MaxInt32, Reuse: true}, all, rounds)
	})

	// A closed connection keeps its source port for a minute, so only the second minute shows the lasting rate.
	t.Run("sustained", func(t *testing.T) {
		period := time.Minute
		if rounds == 1 {
			period = time.Second // as in `make bench-smoke`
		}
		for _, p := range []publisher{l.haproxy, l.weft, l.restricted, l.lastRelease} {
			first, second := l.run(t, p, newConnections, period), l.run(t, p, newConnections, period)
			fmt.Printf("%-20s connections/s for %v: %6.0f, and then %6.0f; %d failed\n", p.name, period,
				rateOf(first, newConnections), rateOf(second, newConnections), first.Failures+second.Failures)
		}
	})
}

func newPublishLab(t *testing.T) *publishLab {
	netlab.Require(t, "root", "docker", "git", "go", haproxyBinary)
	lab := newLab(t)
	l := &publishLab{client: newHosts(t, lab, netlab.HostOptions{}, "client")[0]}
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "plain", "current", "restricted", "released")
	plain, current, restricted, old := hs[0], hs[1], hs[2], hs[3]
	install(t, released(t, latestRelease), old)

	publishWithWeft := func(name string, h *netlab.Host, flags ...string) publisher {
		withNetwork(t, []*netlab.Host{h})
		startLoadServer(t, h, append(flags, "--network", "weft")...)
		do(t, h, "expose", "--publish", "8080:server:80")
		p := publisher{name: name, at: netip.AddrPortFrom(h.Addr(), 8080), router: routerPID(t, h)}
		// Each forwarder has a socket that is named after it.
		socket := sh(t, h, "find /run/weft -name 'port-*.sock'")
		if _, err := fmt.Sscanf(socket, "/run/weft/port-%d.sock", &p.pid); err != nil {
			t.Fatal(err)
		}
		return p
	}
	l.weft = publishWithWeft("weft", current)
	l.restricted = publishWithWeft("weft, access rules", restricted, "--label", "weft.allow=published:80")
	l.lastRelease = publishWithWeft("weft "+latestRelease, old)

	// A second host of the same release joins each mesh, and has the backend of a second port.
	homes := newHosts(t, lab, netlab.HostOptions{}, "home", "released-home")
	install(t, released(t, latestRelease), homes[1])
	publishRemote := func(p publisher, front, home *netlab.Host) publisher {
		join(t, home, do(t, front, "token"), front.Addr().String())
		backend := attachWorkload(t, home, "far")
		serveLoad(t, func(listen func() error) {
			if err := backend.Do(listen); err != nil {
				t.Fatal(err)
			}
		})
		do(t, front, "expose", "--publish", "8081:far:80")
		p.name += ", remote"
		p.at = netip.AddrPortFrom(front.Addr(), 8081)
		return p
	}
	l.remote = publishRemote(l.weft, current, homes[0])
	l.remoteLastRelease = publishRemote(l.lastRelease, old, homes[1])

	// Without this setting, the client and the other proxies would run out of source ports. weft does not need it.
	sh(t, l.client, "sysctl -qw net.ipv4.tcp_tw_reuse=1")
	sh(t, plain, "sysctl -qw net.ipv4.tcp_tw_reuse=1")

	if err := plain.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	docker(t, plain, "network", "create", "local")
	startLoadServer(t, plain, "--network", "local", "-p", "8080:80")
	l.dnat = publisher{name: "Docker's DNAT", at: netip.AddrPortFrom(plain.Addr(), 8080)}

	backend := docker(t, plain, "inspect", "-f", "{{.NetworkSettings.Networks.local.IPAddress}}", "server")
	startProxy := func(name string, port uint16, args ...string) publisher {
		process, err := plain.Start(name, args...)
		if err != nil {
			t.Fatal(err)
		}
		return publisher{name: name, at: netip.AddrPortFrom(plain.Addr(), port), pid: process.Pid()}
	}
	l.dockerProxy = startProxy("docker-proxy", 8081, "docker-proxy",
		"-host-ip", "0.0.0.0", "-host-port", "8081", "-container-ip", backend, "-container-port", "80")

	config := "global\n maxconn 2000\nlisten server\n mode tcp\n bind :8082\n server s " + backend + ":80\n" +
		" timeout connect 5s\n timeout client 1h\n timeout server 1h\n"
	if err := plain.WriteFile("/run/haproxy.cfg", []byte(config), 0o644); err != nil {
		t.Fatal(err)
	}
	l.haproxy = startProxy("HAProxy", 8082, haproxyBinary, "-db", "-f", "/run/haproxy.cfg")

	for _, p := range l.all() {
		eventually(t, time.Minute, p.name+" forwards", func() error {
			conn, err := l.connect(p)
			if err == nil {
				conn.Close()
			}
			return err
		})
	}
	return l
}

// startLoadServer starts the container "server", and serves its port 80 from this process.
func startLoadServer(t *testing.T, h *netlab.Host, flags ...string) {
	t.Helper()
	args := append([]string{"run", "-d", "--name", "server", "--stop-timeout", "0"}, flags...)
	docker(t, h, append(args, "busybox", "sleep", "1d")...)
	serveLoad(t, func(listen func() error) { (&container{host: h, name: "server"}).inside(t, listen) })
}

// serveLoad serves port 80 from this process, in the namespace in which inside calls its argument.
func serveLoad(t *testing.T, inside func(listen func() error)) {
	var server *tcpload.Server
	inside(func() (err error) {
		server, err = tcpload.Listen(80)
		return err
	})

	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(serving.Wait)
}

// connect returns a connection that has carried one request.
func (l *publishLab) connect(p publisher) (conn net.Conn, err error) {
	err = l.client.Do(func() (err error) {
		conn, err = net.DialTimeout("tcp4", p.at.String(), 10*time.Second)
		return err
	})
	if err != nil {
		return nil, err
	}

	conn.SetDeadline(time.Now().Add(10 * time.Second))
	conn.Write(tcpload.Request(100))
	if _, err := io.ReadFull(conn, make([]byte, 100)); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// reportIdleMemory prints a proxy's memory without connections, with a usual number, and with ten times as many.
func (l *publishLab) reportIdleMemory(t *testing.T, p publisher) {
	fmt.Printf("%-20s anonymous MiB by idle connections:", p.name)
	open := 0
	for _, wanted := range []int{0, 100, 1000} {
		for ; open < wanted; open++ {
			conn, err := l.connect(p)
			if err != nil {
				t.Fatalf("%s, connection %d: %v", p.name, open, err)
			}
			defer conn.Close()
		}

		mib, err := measure.Anonymous.MiB(p.pid)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Printf("  %d: %.1f", open, mib)
		if p.router != 0 && open == 0 && mib > maxIdleForwarderMiB && testenv.ChecksTiming() {
			t.Errorf("the idle forwarder uses %.1f MiB", mib)
		}
	}

	if p.router != 0 {
		mib, err := measure.Anonymous.MiB(p.router)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Printf("  (the forwarder; its router has %.1f)", mib)
	}
	fmt.Println()
}

func (l *publishLab) run(t *testing.T, p publisher, load tcpload.Load, during time.Duration) (result tcpload.Result) {
	t.Helper()
	err := l.client.Do(func() (err error) {
		result, err = tcpload.Run(p.at, load, during)
		return err
	})
	if err != nil {
		t.Fatalf("%s: %v", p.name, err)
	}
	return result
}

// rateOf returns replies per second, or MB per second for a stream.
func rateOf(r tcpload.Result, load tcpload.Load) float64 {
	if load.Connections == 1 {
		return float64(r.Bytes) / 1e6 / r.Took.Seconds()
	}
	return float64(r.Replies) / r.Took.Seconds()
}

// compareRates prints a table of short rounds in rotating order. Each ratio compares rates of the same round.
func (l *publishLab) compareRates(t *testing.T, unit string, load tcpload.Load, all []publisher, rounds int) {
	rates, failures := map[publisher][]float64{}, map[publisher]int64{}
	costs := map[publisher][]float64{} // microseconds of CPU time for each reply, or for each MB of a stream
	for round := range rounds {
		for i := range all {
			p := all[(round+i)%len(all)]
			before := p.cpuTime(t)
			result := l.run(t, p, load, 200*time.Millisecond)
			used := p.cpuTime(t) - before

			rate := rateOf(result, load)
			rates[p] = append(rates[p], rate)
			costs[p] = append(costs[p], float64(used.Microseconds())/(rate*result.Took.Seconds()))
			failures[p] += result.Failures
		}
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	defer table.Flush()
	fmt.Fprintf(table, "\n\t%s\tto docker-proxy\tto HAProxy\tto the last release\tproxy's CPU µs each\tfailed\n", unit)
	for _, p := range all {
		last := l.lastRelease
		if p == l.remote || p == l.remoteLastRelease {
			last = l.remoteLastRelease
		}
		toLast := middleRatio(rates[p], rates[last])
		fmt.Fprintf(table, "%s\t%s\t%.2f\t%.2f\t%.2f\t%.0f\t%d\n", p.name, measure.SpreadOf(rates[p]).Format(0),
			middleRatio(rates[p], rates[l.dockerProxy]), middleRatio(rates[p], rates[l.haproxy]), toLast,
			middle(costs[p]), failures[p])

		isLimited := p == l.weft || p == l.remote
		if isLimited && toLast < minRateOfLastRelease && testenv.ChecksTiming() {
			t.Errorf("%s has %.2f times the %s of the last release", p.name, toLast, unit)
		}
	}
}
