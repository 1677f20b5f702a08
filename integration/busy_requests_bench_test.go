package integration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

const (
	loopbackAPI = "http://127.0.0.1:6784"
	tenRequests = "for i in $(seq 10); do busybox wget -Y off -q -O /dev/null " + loopbackAPI + "/hosts; done"
)

// watchWebUI reads the stream from which the page gets its data.
func watchWebUI(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	addWorkloads(t, h, s.size)

	client := httpClientIn(t, h.Do)
	watch := func() {
		// An update follows each second, so this ends well between two of them.
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		if _, err := fetchAll(ctx, client, loopbackAPI+"/page/watch"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the stream ended early: %v", err)
		}
	}
	return cpuMillis(t, watch, routerPID(t, h))
}

// requestBesideConnections makes the router find the caller's socket among those of a busy server.
func requestBesideConnections(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	// The connections stay in the listener's backlog, which saves half of the file descriptors.
	err := h.Do(func() error {
		listener, err := net.Listen("tcp4", "127.0.0.1:0")
		if err != nil {
			return err
		}
		t.Cleanup(func() { listener.Close() })

		for range s.size {
			conn, err := net.Dial("tcp4", listener.Addr().String())
			if err != nil {
				return err
			}
			t.Cleanup(func() { conn.Close() })
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	tenBy := func(network, addr string) func() []float64 {
		client := &http.Client{Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(context.Context, string, string) (conn net.Conn, err error) {
				err = h.Do(func() (err error) {
					conn, err = net.Dial(network, addr)
					return err
				})
				return conn, err
			},
		}}
		request := func() {
			for range 10 {
				if _, err := fetchAll(t.Context(), client, loopbackAPI+"/hosts"); err != nil {
					t.Fatal(err)
				}
			}
		}
		return cpuMillis(t, request, routerPID(t, h))
	}

	onLoopback := tenBy("tcp", strings.TrimPrefix(loopbackAPI, "http://"))
	onSocket := tenBy("unix", fmt.Sprintf("/proc/%d/root/run/weft/weft.sock", routerPID(t, h)))
	return func() []float64 { return append(onLoopback(), onSocket()...) }
}

// requestBesideProcesses makes the router find the caller's process, whose groups decide whether it may read.
func requestBesideProcesses(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	sh(t, h, "install -m 660 -g 4711 /dev/null /var/run/docker.sock")
	const asMember = "setpriv --reuid=65534 --regid=65534 --groups=4711 sh -ec '" + tenRequests + "'"
	perform := cpuMillis(t, func() { sh(t, h, asMember) }, routerPID(t, h))

	return func() (results []float64) {
		// All hosts see the processes, so a subtest ends them before the next site's turn.
		t.Run("round", func(t *testing.T) {
			startIdleProcesses(t, s.size)
			results = perform()
		})
		return results
	}
}

// listContainers lists the workloads of another host.
func listContainers(t *testing.T, s *busySite) func() []float64 {
	h, other := launchBesideWorkloads(t, s)
	var command float64
	list := func() { command = commandMillis(t, h, 1+s.size, "containers") }
	perform := cpuMillis(t, list, routerPID(t, h), routerPID(t, other))

	return func() []float64 {
		routers := perform()
		return []float64{routers[0] + routers[1], command}
	}
}

// askWhois looks up a workload of another host.
func askWhois(t *testing.T, s *busySite) func() []float64 {
	h, other := launchBesideWorkloads(t, s)
	path := "/whois?address=" + do(t, h, "dns-lookup", "n0")
	ask := func() {
		if err := apiOf(h)("GET", path, nil); err != nil {
			t.Fatal(err)
		}
	}
	return summed(cpuMillis(t, ask, routerPID(t, h), routerPID(t, other)))
}

// listEvents finds one event in another host's history, which is nearly full at the tenfold size.
func listEvents(t *testing.T, s *busySite) func() []float64 {
	h, other := s.launch(t), s.newHost(t, netlab.HostOptions{})
	join(t, other, do(t, h, "token"))
	do(t, other, "stop")
	const line = `{"seq":&,"time":"%s","code":"container-start","name":"job&","detail":"10.32.0.7 on weft"}`
	sh(t, other, fmt.Sprintf("seq %d | sed 's/.*/"+line+"/' >/var/lib/weft/events.jsonl",
		s.size, time.Now().UTC().Format(time.RFC3339)))
	do(t, other, "start")
	says(t, h, time.Minute, []string{"events", "job1"}, "container-start")

	list := func() { commandMillis(t, h, 1, "events", "job1") }
	return summed(cpuMillis(t, list, routerPID(t, h), routerPID(t, other)))
}

// launchBesideWorkloads launches a mesh of two hosts. The second has the site's number of workloads.
func launchBesideWorkloads(t *testing.T, s *busySite) (h, other *netlab.Host) {
	h, other = s.newHost(t, netlab.HostOptions{}), s.launch(t)
	addWorkloads(t, other, s.size)
	join(t, h, do(t, other, "token"))
	says(t, h, time.Minute, []string{"dns-lookup", fmt.Sprint("n", s.size-1)}, "10.")
	return h, other
}

// summed adds up the results for two processes.
func summed(perform func() []float64) func() []float64 {
	return func() []float64 {
		millis := perform()
		return []float64{millis[0] + millis[1]}
	}
}
