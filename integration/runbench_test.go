package integration

import (
	"bufio"
	"fmt"
	"slices"
	"testing"
	"time"

	"weft/internal/dev/testenv"
	"weft/internal/netlab"
)

// TestRunBench compares the time that Docker takes to start and remove containers on weft networks with that on
// user-defined bridges of the same host.
func TestRunBench(t *testing.T) {
	testenv.Bench(t, "bench-docker")
	rounds := testenv.Size(t, 20)
	netlab.Require(t, "root", "docker")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	h := hs[0]
	for _, create := range [][]string{
		{"plain"},
		{"--internal", "plain-internal"},
		{"--internal", "-d", "weft", "--ipam-driver", "weft", "weft-internal"},
	} {
		docker(t, h, append([]string{"network", "create"}, create...)...)
	}
	// A bridge needs a second to come up with its first container.
	for _, network := range []string{"bridge", "plain", "plain-internal", "weft", "weft-internal"} {
		docker(t, h, "run", "-d", "--network", network, "busybox", "sleep", "1d")
	}
	docker(t, hs[1], "run", "-d", "--name", "client", "--network", "weft", "busybox", "sleep", "1d")

	fmt.Printf("%-36s %-22s %-22s %s\n", "median (range) in ms", "bridge", "weft", "ratio")
	t.Run("run", func(t *testing.T) {
		took := alternate(rounds, runOnce(t, h, "plain-internal"), runOnce(t, h, "weft-internal"))
		printRatio("run --rm, internal network", took[0], took[1])
		took = alternate(rounds, runOnce(t, h, "plain"), runOnce(t, h, "weft"))
		printRatio("run --rm, with egress", took[0], took[1])
	})
	t.Run("start", func(t *testing.T) {
		took := alternate(rounds,
			firstResponse(t, h, hs[1], "bridge"), firstResponse(t, h, hs[1], "plain"), firstResponse(t, h, hs[1], "weft"))
		printRatio("first response", took[1], took[2])
		printRatio("first response, default bridge", took[0], took[2])
	})
	t.Run("compose", func(t *testing.T) {
		const services = 20
		bridgeUp, bridgeDown := composeUpDown(t, h, "bridge", services)
		weftUp, weftDown := composeUpDown(t, h, "weft", services)
		took := alternate((rounds+3)/4, bridgeUp, weftUp, bridgeDown, weftDown)
		printRatio(fmt.Sprintf("compose up, %d services", services), took[0], took[1])
		printRatio(fmt.Sprintf("compose down, %d services", services), took[2], took[3])
	})
}

// A trial does something once, and returns how long the part that counts took.
type trial func() time.Duration

// alternate runs the trials in turn, after a round that warms up, and returns the sorted durations of each.
func alternate(rounds int, trials ...trial) [][]time.Duration {
	took := make([][]time.Duration, len(trials))
	for round := range rounds + 1 {
		for i, run := range trials {
			d := run()
			if round > 0 {
				took[i] = append(took[i], d)
			}
		}
	}
	for _, all := range took {
		slices.Sort(all)
	}
	return took
}

// timed returns how long f takes. It pauses first, so that f is not charged for the work that the kernel, Docker and
// weft finish in the background after the previous command.
func timed(f func()) time.Duration {
	time.Sleep(200 * time.Millisecond)
	begin := time.Now()
	f()
	return time.Since(begin)
}

func printRatio(what string, bridge, weft []time.Duration) {
	median := func(of []time.Duration) time.Duration { return (of[(len(of)-1)/2] + of[len(of)/2]) / 2 }
	cell := func(of []time.Duration) string {
		return fmt.Sprintf("%d (%d to %d)", median(of).Milliseconds(), of[0].Milliseconds(), of[len(of)-1].Milliseconds())
	}
	fmt.Printf("%-36s %-22s %-22s %.2f\n", what, cell(bridge), cell(weft), float64(median(weft))/float64(median(bridge)))
}

// runOnce times the whole life of a container that exits immediately.
func runOnce(t *testing.T, h *netlab.Host, network string) trial {
	return func() time.Duration {
		return timed(func() { docker(t, h, "run", "--rm", "--network", network, "busybox", "true") })
	}
}

// firstResponse times `docker run` of a web server until another host has fetched a page: by name from its container
// "client" on the network weft, and otherwise through a published port.
func firstResponse(t *testing.T, server, other *netlab.Host, network string) trial {
	run := []string{"run", "-d", "--name", "web", "--network", network}
	// With the full name, weft answers NXDOMAIN until the name exists, and no upstream server is involved.
	page, client := "http://web.weft.local/", []string{"docker", "exec", "-i", "client", "busybox"}
	if network != "weft" {
		page, client = "http://"+server.Addr().String()+":8080/", []string{"busybox"}
		run = append(run, "-p", "8080:80")
	}
	run = append(run, "busybox", "sh", "-c", "mkdir /www; echo hello >/www/index.html; exec httpd -f -h /www")
	// The client starts in advance, but sends only after `docker run` has returned. A packet that reached Docker's
	// bridge too early would not be retransmitted for a second.
	client = append(client, "sh", "-c",
		"echo ready; read go; until busybox wget -q -O /dev/null "+page+" 2>/dev/null; do busybox usleep 2000; done")
	return func() time.Duration {
		must := func(err error) {
			if err != nil {
				t.Fatalf("%s: fetch %s: %v", other.Name(), page, err)
			}
		}
		cmd := other.Command(t.Context(), client[0], client[1:]...)
		stdin, err := cmd.StdinPipe()
		must(err)
		stdout, err := cmd.StdoutPipe()
		must(err)
		must(cmd.Start())
		_, err = bufio.NewReader(stdout).ReadString('\n')
		must(err)
		defer docker(t, server, "rm", "-f", "web")
		return timed(func() {
			docker(t, server, run...)
			fmt.Fprintln(stdin)
			must(cmd.Wait())
		})
	}
}

// composeUpDown times `up` and `down` of a project whose services share its default network.
func composeUpDown(t *testing.T, h *netlab.Host, driver string, services int) (up, down trial) {
	s := composeSetup{project: "on-" + driver, networks: `default: {DRIVER}`, services: map[string]string{}}
	for i := range services {
		s.services[fmt.Sprint("service", i)] = `networks: [default]`
	}
	up = func() time.Duration { return timed(func() { s.up(t, h, driver, nil) }) }
	down = func() time.Duration {
		return timed(func() { sh(t, h, fmt.Sprintf("docker-compose -p %s -f /run/%[1]s.yaml down", s.project)) })
	}
	return up, down
}
