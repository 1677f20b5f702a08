package integration

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/bench/measure"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestServicesBench measures the time to connect to a replica on the client's host: directly, through a virtual IP
// and through HAProxy, in alternation. It also measures the router's memory as services are added.
//
//weft:stage any-docker
func TestServicesBench(t *testing.T) {
	testenv.Bench(t, "bench-services")
	netlab.Require(t, "root", "docker", "dig", "nsenter", "ldd", haproxyBinary)
	hs := networkHosts(t, newLab(t), "host1", "host2", "host3", "host4", "host5")
	waitPeers(t, hs...)
	h := hs[0]
	client := onNetwork(t, h, "client")
	direct := onNetwork(t, h, "direct")
	replica := balancedContainer(t, h, "replica", "api")
	// This container is not a replica, so its traffic bypasses conntrack.
	direct.greet(t)
	replica.greet(t)
	config := "defaults\n mode tcp\n timeout connect 5s\n timeout client 5s\n timeout server 5s\n" +
		"listen api\n bind :7000\n server s " + direct.addr + ":7000\n"
	runServer(t, h, haproxyBinary, config, "exec "+haproxyBinary+" -db -n 500 -f /config", "--name", "proxy", "--stop-timeout", "0")
	proxy := client.addresses(t, "proxy", "10.", 1)[0]
	targets := []string{direct.addr, client.addresses(t, "api", "250.", 1)[0], proxy}
	eventually(t, 30*time.Second, "HAProxy listens", func() (err error) {
		client.inside(t, func() error { _, err = greeting(proxy); return nil })
		return err
	})

	compare := func(services int) {
		connect, first := connectTimes(t, client, targets)
		fmt.Printf("%d services: connect: direct %v, virtual IP %v (%.2f times); first byte: direct %v, virtual IP %v, HAProxy %v\n",
			services, connect[0], connect[1], float64(connect[1])/float64(connect[0]), first[0], first[1], first[2])
		// The limit leaves room for noise above the ratios in docs/performance.md.
		if testenv.ChecksTiming() && (connect[1] > connect[0]*2 || first[1] >= first[2]) {
			t.Errorf("with %d services, a virtual IP is too slow", services)
		}
	}
	compare(1)

	// A host's oplog holds about 4,000 records, and a service takes two.
	const perContainer, perHost = 250, 5
	memory := []int{routerKiB(t, h)}
	for i, other := range hs[1:] {
		var names []string
		for j := range perHost {
			names = nil
			for k := range perContainer {
				names = append(names, fmt.Sprintf("s%d-%d-%d", i, j, k))
			}
			docker(t, other, "run", "-d", "--network", "weft", "--stop-timeout", "0",
				"--label", "weft.balance="+strings.Join(names, ","), "busybox", "sleep", "1d")
		}
		client.addresses(t, slices.Max(names), "250.", 1)
		memory = append(memory, routerKiB(t, h))
	}

	compare(1 + 4*perHost*perContainer)
	fmt.Printf("router memory with 1 service, and after each %d more: %v KiB\n", perHost*perContainer, memory)
	// Quadratic growth would triple the second half. The slack covers the garbage collector.
	if memory[4]-memory[2] > 2*(memory[2]-memory[0])+4096 {
		t.Error("the router's memory grows faster than the number of services")
	}
}

// connectTimes returns each target's median time until the connection is established, and until its greeting.
func connectTimes(t *testing.T, client *container, targets []string) (connect, first []time.Duration) {
	const rounds = 1000
	times := make([][2][]time.Duration, len(targets))
	client.inside(t, func() error {
		for range rounds {
			for i, addr := range targets {
				// The pause lets the previous connection close first.
				time.Sleep(200 * time.Microsecond)
				connected, greeted, err := timeGreeting(netip.MustParseAddr(addr))
				if err != nil {
					return err
				}
				times[i] = [2][]time.Duration{append(times[i][0], connected), append(times[i][1], greeted)}
			}
		}
		return nil
	})

	for _, of := range times {
		slices.Sort(of[0])
		slices.Sort(of[1])
		connect, first = append(connect, of[0][rounds/2]), append(first, of[1][rounds/2])
	}
	return connect, first
}

// timeGreeting uses system calls, because Go's network poller would add more time than a connection takes.
func timeGreeting(to netip.Addr) (connected, greeted time.Duration, err error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, 0, err
	}
	defer unix.Close(fd)

	began := time.Now()
	await := func(event int16) time.Duration {
		for fds := []unix.PollFd{{Fd: int32(fd), Events: event}}; ; {
			if _, err := unix.Poll(fds, 60_000); err != unix.EINTR {
				return time.Since(began)
			}
		}
	}
	if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: to.As4(), Port: 7000}); err != nil && err != unix.EINPROGRESS {
		return 0, 0, err
	}
	connected, greeted = await(unix.POLLOUT), await(unix.POLLIN)
	_, err = unix.Read(fd, make([]byte, 100))
	return connected, greeted, err
}

// routerKiB returns the anonymous resident memory of a host's router.
func routerKiB(t *testing.T, h *netlab.Host) int {
	t.Helper()
	mib, err := measure.Anonymous.MiB(routerPID(t, h))
	if err != nil {
		t.Fatal(err)
	}
	return int(mib * 1024)
}
