package integration

import (
	"fmt"
	"net"
	"testing"
	"time"

	miekg "github.com/miekg/dns"

	"weft/host/netns"
	"weft/internal/netlab"
)

// This file has the operations of TestBusyBench that resolve external names.

// repeatExternalNames starts with an empty cache in each round, as an application does every 30 s.
func repeatExternalNames(t *testing.T, s *busySite) func() []float64 {
	return askExternalNames(t, s, 2000)
}

func askNewExternalNames(t *testing.T, s *busySite) func() []float64 {
	return askExternalNames(t, s, s.size)
}

// askExternalNames spreads queries over s.size names that no earlier round has used. Its results are the CPU time of
// the router and dockerd together, for a container on a weft network and for one on a bridge.
func askExternalNames(t *testing.T, s *busySite, queries int) func() []float64 {
	h, server := s.launchDocker(t), s.newHost(t, netlab.HostOptions{})
	startUpstream(t, server)
	docker(t, h, "network", "create", "plain")

	round := 0
	var measurements []func() []float64
	for _, network := range []string{"weft", "plain"} {
		id := docker(t, h, "run", "-d", "--network", network, "--dns", server.Addr().String(), "--stop-signal", "KILL",
			"busybox", "sleep", "1d")
		conn := dialResolver(t, docker(t, h, "inspect", "-f", "{{.State.Pid}}", id))

		ask := func() {
			client := miekg.Client{Timeout: time.Minute}
			for i := range queries {
				query := new(miekg.Msg).SetQuestion(fmt.Sprintf("n%d.r%d.example.com.", i%s.size, round), miekg.TypeA)
				if reply, _, err := client.ExchangeWithConn(query, conn); err != nil || len(reply.Answer) == 0 {
					t.Fatalf("on the network %s: got %v, %v, want an address", network, reply, err)
				}
			}
		}
		measurements = append(measurements, cpuMillis(t, ask, routerPID(t, h), dockerdPID(t, h)))
	}

	return func() (results []float64) {
		round++
		for _, measure := range measurements {
			millis := measure()
			results = append(results, millis[0]+millis[1])
		}
		return results
	}
}

// dialResolver connects to 127.0.0.11 in the network namespace of a process.
func dialResolver(t *testing.T, pid string) *miekg.Conn {
	conn := new(miekg.Conn)
	err := netns.RunInside("/proc/"+pid+"/ns/net", func() (err error) {
		conn.Conn, err = net.Dial("udp", "127.0.0.11:53")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}
