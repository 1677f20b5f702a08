package integration

import (
	"bufio"
	"fmt"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestRunBench compares the time that Docker takes to start and remove containers on weft networks with that on
// user-defined bridges and on unencrypted Swarm overlays of the same host.
//
//weft:stage any-docker
func TestRunBench(t *testing.T) {
	testenv.Bench(t, "bench-docker")
	rounds := testenv.Size(t, 20)
	netlab.Require(t, "root", "docker")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	h := hs[0]
	createOverlay(t, h, hs[1])
	for _, create := range [][]string{
		{"plain"},
		{"--internal", "plain-internal"},
		{"--internal", "-d", "overlay", "--attachable", "swarm-internal"},
		{"--internal", "-d", "weft", "--ipam-driver", "weft", "weft-internal"},
	} {
		docker(t, h, append([]string{"network", "create"}, create...)...)
	}
	// A bridge needs a second to come up with its first container, and an overlay creates its namespace then.
	for _, network := range []string{"bridge", "plain", "plain-internal", "swarm", "swarm-internal", "weft", "weft-internal"} {
		docker(t, h, "run", "-d", "--network", network, "busybox", "sleep", "1d")
	}
	for _, network := range []string{"swarm", "weft"} {
		docker(t, hs[1], "run", "-d", "--name", "client-"+network, "--network", network, "busybox", "sleep", "1d")
	}

	fmt.Printf(ratioRow, "median (range) in ms", "bridge", "overlay", "weft", "overlay/bridge", "weft/bridge", "weft/overlay")
	t.Run("run", func(t *testing.T) {
		for _, suffix := range []string{"-internal", ""} {
			trials := []*trial{runOnce(t, h, "plain"+suffix), runOnce(t, h, "swarm"+suffix), runOnce(t, h, "weft"+suffix)}
			alternate(rounds, trials)
			printRatios("run --rm, on weft"+suffix, trials[0], trials[1], trials[2])
		}
	})

	t.Run("start", func(t *testing.T) {
		var trials []*trial
		for _, network := range []string{"bridge", "plain", "swarm", "weft"} {
			trials = append(trials, firstResponse(t, h, hs[1], network))
		}
		alternate(rounds, trials)
		printRatios("first response", trials[1], trials[2], trials[3])
		printRatios("first response, default bridge", trials[0], trials[2], trials[3])
	})

	t.Run("compose", func(t *testing.T) {
		const services = 20
		var ups, downs []*trial
		for _, driver := range []string{"bridge", "overlay", "weft"} {
			up, down := composeUpDown(t, h, driver, services)
			// A project that stayed up would slow the start of the next one.
			up.next = down
			ups = append(ups, up)
			downs = append(downs, down)
		}
		alternate((rounds+3)/4, ups)
		printRatios(fmt.Sprintf("compose up, %d services", services), ups[0], ups[1], ups[2])
		printRatios(fmt.Sprintf("compose down, %d services", services), downs[0], downs[1], downs[2])
	})
}

// TestReleaseRunBench compares this build with the latest release. Each has its own mesh of two hosts.
//
//weft:stage any-docker
func TestReleaseRunBench(t *testing.T) {
	testenv.Bench(t, "bench-docker")
	rounds := testenv.Size(t, 24)
	netlab.Require(t, "root", "docker", "git", "go")
	const services = 10
	lab := newLab(t)

	var runs, ups, downs []*trial
	for _, name := range []string{"old", "new"} {
		h := newHosts(t, lab, netlab.HostOptions{Docker: true}, name+"1")[0]
		peer := newHosts(t, lab, netlab.HostOptions{}, name+"2")[0]
		if name == "old" {
			install(t, released(t, latestRelease), h, peer)
		}
		withNetwork(t, []*netlab.Host{h})
		join(t, peer, do(t, h, "token"))
		// This container keeps the bridges up.
		docker(t, h, "run", "-d", "--network", "weft", "busybox", "sleep", "1d")
		up, down := composeUpDown(t, h, "weft", services)
		up.next = down
		runs = append(runs, runOnce(t, h, "weft"))
		ups = append(ups, up)
		downs = append(downs, down)
	}

	alternate(rounds, runs)
	alternate((rounds+3)/4, ups)

	const row = "%-32s %-22s %-22s %s\n"
	compare := func(what string, trials []*trial) {
		ratio := float64(trials[1].median()) / float64(trials[0].median())
		fmt.Printf(row, what, trials[0], trials[1], fmt.Sprintf("%.2f", ratio))
	}
	fmt.Printf(row, "median (range) in ms", latestRelease, "this build", "ratio")
	compare("run --rm", runs)
	compare(fmt.Sprintf("compose up, %d services", services), ups)
	compare(fmt.Sprintf("compose down, %d services", services), downs)
}

// createOverlay makes two hosts a swarm, with the attachable overlay network "swarm".
func createOverlay(t *testing.T, manager, worker *netlab.Host) {
	t.Helper()
	docker(t, manager, "swarm", "init", "--advertise-addr", manager.Addr().String())
	token := docker(t, manager, "swarm", "join-token", "-q", "worker")
	docker(t, worker, "swarm", "join", "--token", token, manager.Addr().String())
	docker(t, manager, "network", "create", "-d", "overlay", "--attachable", "swarm")
}

// A trial is one thing to time.
type trial struct {
	run  func() time.Duration // does it once, and returns how long the part that counts took
	next *trial               // runs directly afterwards, if not nil
	took []time.Duration
}

func (tr *trial) median() time.Duration {
	sorted := slices.Sorted(slices.Values(tr.took))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// String formats the median and the range in milliseconds.
func (tr *trial) String() string {
	least, most := slices.Min(tr.took), slices.Max(tr.took)
	return fmt.Sprintf("%d (%d to %d)", tr.median().Milliseconds(), least.Milliseconds(), most.Milliseconds())
}

// alternate runs every trial in each round, after a round that warms up. The order rotates from round to round, so
// that no trial is always first.
func alternate(rounds int, trials []*trial) {
	for round := range rounds + 1 {
		for i := range trials {
			for tr := trials[(round+i)%len(trials)]; tr != nil; tr = tr.next {
				d := tr.run()
				if round > 0 {
					tr.took = append(tr.took, d)
				}
			}
		}
	}
}

// timed returns how long f takes. It pauses first, so that f is not charged for the work that the kernel, Docker and
// weft finish in the background after the previous command.
func timed(f func()) time.Duration {
	time.Sleep(200 * time.Millisecond)
	begin := time.Now()
	f()
	return time.Since(begin)
}

const ratioRow = "%-32s %-22s %-22s %-22s %-15s %-12s %s\n"

func printRatios(what string, bridge, overlay, weft *trial) {
	ratio := func(tr, base *trial) string { return fmt.Sprintf("%.2f", float64(tr.median())/float64(base.median())) }
	fmt.Printf(ratioRow, what, bridge, overlay, weft,
		ratio(overlay, bridge), ratio(weft, bridge), ratio(weft, overlay))
}

// runOnce times the whole life of a container that exits immediately.
func runOnce(t *testing.T, h *netlab.Host, network string) *trial {
	run := func() time.Duration {
		return timed(func() { docker(t, h, "run", "--rm", "--network", network, "busybox", "true") })
	}
	return &trial{run: run}
}

// firstResponse times `docker run` of a web server until another host has fetched a page: by name from its container
// client-NETWORK on the networks "weft" and "swarm", and otherwise through a published port.
func firstResponse(t *testing.T, server, other *netlab.Host, network string) *trial {
	run := []string{"run", "-d", "--name", "web", "--network", network}
	var page string
	client := []string{"docker", "exec", "-i", "client-" + network, "busybox"}
	switch network {
	case "weft":
		// With the full name, weft answers NXDOMAIN until the name exists, and no upstream server is involved.
		page = "http://web.weft.local/"
	case "swarm":
		// The host has no upstream server, so Docker's resolver fails immediately until the name exists.
		page = "http://web/"
	default:
		page, client = "http://"+server.Addr().String()+":8080/", []string{"busybox"}
		run = append(run, "-p", "8080:80")
	}
	run = append(run, "busybox", "sh", "-c", "mkdir /www; echo hello >/www/index.html; exec httpd -f -h /www")
	// The client starts in advance, but sends only after `docker run` has returned. A packet that reached Docker's
	// bridge too early would not be retransmitted for a second.
	client = append(client, "sh", "-c",
		"echo ready; read go; until busybox wget -q -O /dev/null "+page+" 2>/dev/null; do busybox usleep 2000; done")

	fetch := func() time.Duration {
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
	return &trial{run: fetch}
}

// composeUpDown times `up` and `down` of a project whose services share its default network.
func composeUpDown(t *testing.T, h *netlab.Host, driver string, services int) (up, down *trial) {
	s := composeSetup{project: "on-" + driver, networks: `default: {DRIVER}`, services: map[string]string{}}
	if driver == "overlay" {
		s.networks = `default: {driver: overlay, attachable: true}`
	}
	for i := range services {
		s.services[fmt.Sprint("service", i)] = `networks: [default]`
	}

	runUp := func() time.Duration { return timed(func() { s.up(t, h, driver, nil) }) }
	runDown := func() time.Duration {
		return timed(func() { sh(t, h, fmt.Sprintf("docker-compose -p %s -f /run/%[1]s.yaml down", s.project)) })
	}
	return &trial{run: runUp}, &trial{run: runDown}
}
