package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/dev/bench/measure"
	"weft/internal/netlab"
)

// announceBesideOplog runs short jobs, and measures the longest time until another host resolves one.
func announceBesideOplog(t *testing.T, s *busySite) func() []float64 {
	h, other := s.launch(t), s.newHost(t, netlab.HostOptions{})
	join(t, other, do(t, h, "token"))
	call, callOther := apiOf(h), apiOf(other)
	awaitName := func(name string) time.Duration {
		began := time.Now()
		// The polls of eventually are too far apart for a delay of milliseconds.
		for callOther("GET", "/lookup?name="+name, nil) != nil {
			if time.Since(began) > stretched(2*time.Minute) {
				t.Fatalf("%s does not resolve %s", other.Name(), name)
			}
			time.Sleep(max(time.Millisecond, time.Since(began)/50))
		}
		return time.Since(began)
	}

	// Static records are the cheapest entries to create.
	const addrsPerName = 50
	for i := 0; i < s.size; i += addrsPerName {
		do(t, h, append([]string{"dns-add", "-h", fmt.Sprintf("s%d.weft.local", i)},
			numberedAddrs("192.168", i, min(i+addrsPerName, s.size))...)...)
		awaitName(fmt.Sprint("s", i))
	}
	addNamespaces(t, h, 1)

	return func() []float64 {
		// Only some jobs meet a compaction of the oplog. After one long stall, the others would add only waiting.
		var longest time.Duration
		for job := 0; job < min(s.size, 80) && longest < 10*time.Second; job++ {
			name := fmt.Sprint("job", time.Now().UnixNano())
			path := attachByCNI(t, h, 0, map[string]any{
				"network": "weft",
				"name":    name,
				"aliases": []string{"worker"},
				"ports":   []any{map[string]any{"number": 80, "proto": "tcp"}},
			})
			longest = max(longest, awaitName(name))
			if err := call("DELETE", path, nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		return []float64{longest.Seconds() * 1000}
	}
}

// joinBesideNetworks measures a mesh's second host, so each round needs a new mesh.
func joinBesideNetworks(t *testing.T, s *busySite) func() []float64 {
	var firstHosts []*netlab.Host
	for range s.rounds {
		h := s.launch(t)
		addNetworks(t, h, s.size)
		firstHosts = append(firstHosts, h)
	}

	return func() []float64 {
		h, joining := firstHosts[0], s.newHost(t, netlab.HostOptions{})
		firstHosts = firstHosts[1:]
		token := do(t, h, "token")
		before := awaitQuiet(t, quietInterval, routerPID(t, h))[0]

		join(t, joining, token)
		says(t, joining, time.Minute, []string{"dns-lookup", fmt.Sprint("n", s.size-1)}, "10.")

		// The hosts divide the networks' addresses in the background, with pauses.
		after := awaitQuiet(t, 2*time.Second, routerPID(t, h), routerPID(t, joining))
		cutPower(t, []*netlab.Host{h, joining})
		return []float64{(after[0] - before + after[1]).Seconds() * 1000}
	}
}

func publishRanges(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	attachWorkload(t, h, "media")
	// This port keeps the forwarder running.
	do(t, h, "expose", "--publish", "127.0.0.1:5060:media:5060/udp")

	const firstPort, longestRange = 10000, 256
	publish, hide := []string{"expose"}, []string{"hide"}
	for i := 0; i < s.size; i += longestRange {
		ports := fmt.Sprint(firstPort+i, "-", firstPort+min(i+longestRange, s.size)-1)
		publish = append(publish, "--publish", "127.0.0.1:"+ports+":media:"+ports+"/udp")
		hide = append(hide, "--publish", "127.0.0.1:"+ports+"/udp")
	}

	publishAndHide := func() {
		do(t, h, publish...)
		do(t, h, hide...)
	}
	return cpuMillis(t, publishAndHide, routerPID(t, h))
}

// runBesideBridges runs a container that has nothing to do with weft.
func runBesideBridges(t *testing.T, s *busySite) func() []float64 {
	h := s.launchDocker(t)
	for i := range s.size {
		docker(t, h, "network", "create", "--subnet", fmt.Sprintf("10.200.%d.0/24", i), fmt.Sprint("b", i))
	}

	run := func() { docker(t, h, "run", "--rm", "--network", "b0", "-p", "127.0.0.1:9999:80", "busybox", "true") }
	return cpuMillis(t, run, routerPID(t, h), dockerdPID(t, h))
}

// changeBesideWatchers keeps one blocking query for each service, as consul-template does.
func changeBesideWatchers(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t, "--catalog")
	client := httpClientIn(t, attachWorkload(t, h, "client").Do)
	for i, addr := range numberedAddrs("192.168", 0, s.size) {
		do(t, h, "dns-add", addr, "-h", fmt.Sprintf("s%d.weft.local", i))
	}
	query := func(ctx context.Context, service int, index string) (http.Header, error) {
		url := fmt.Sprintf("http://169.254.53.1:8500/v1/health/service/s%d?index=%s", service, index)
		return fetchAll(ctx, client, url)
	}

	return func() []float64 {
		awaitQuiet(t, quietInterval, routerPID(t, h))
		var watchers sync.WaitGroup
		defer watchers.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		var ended atomic.Int32
		for service := range s.size {
			header, err := query(ctx, service, "0")
			if err != nil {
				t.Fatal(err)
			}
			watchers.Go(func() {
				if _, err := query(ctx, service, header.Get("X-Consul-Index")); err == nil {
					ended.Add(1)
				} else if ctx.Err() == nil {
					t.Error(err)
				}
			})
		}
		awaitQuiet(t, quietInterval, routerPID(t, h))

		do(t, h, "dns-add", "192.168.250.1", "-h", fmt.Sprintf("job%d.weft.local", time.Now().UnixNano()))
		awaitQuiet(t, time.Second, routerPID(t, h))
		return []float64{float64(ended.Load())}
	}
}

func runBesideNetworks(t *testing.T, s *busySite) func() []float64 {
	h := s.launchDocker(t)
	if s.size > 1 {
		addNetworks(t, h, s.size)
		leavesBroken(h, "node", "node mode is off")
	}
	return cpuMillis(t, func() { docker(t, h, "run", "--rm", "--network", "weft", "busybox", "true") }, routerPID(t, h))
}

// restartOnNetworks restarts a container that is on every project's network, as a reverse proxy is.
func restartOnNetworks(t *testing.T, s *busySite) func() []float64 {
	h := s.launchDocker(t)
	for i := range s.size {
		createNetwork(t, h, fmt.Sprint("w", i))
		docker(t, h, "network", "connect", fmt.Sprint("w", i), "resident")
	}
	return cpuMillis(t, func() { docker(t, h, "restart", "resident") }, routerPID(t, h), dockerdPID(t, h))
}

// restartWithRules measures a new router process, which then restarts itself for a changed setting.
func restartWithRules(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	clients := numberedAddrs("10.40", 0, s.size)
	do(t, h, append([]string{"dns-add", "-h", "client.weft.local"}, clients...)...)
	addNamespaces(t, h, s.size)
	var server string
	for i := range s.size {
		server = do(t, h, "attach", "--allow", "client:80", "netns:"+namespacePath(i))
	}
	explains(t, h, clients[s.size-1], server+":80", true, "by the rule client:80")

	ttl := 100
	return func() []float64 {
		do(t, h, "stop")
		do(t, h, "start")
		awaitQuiet(t, quietInterval, routerPID(t, h))

		ttl++
		do(t, h, "set", "--dns-ttl", fmt.Sprint(ttl))
		awaitQuiet(t, quietInterval, routerPID(t, h))

		peak, err := measure.Peak.MiB(routerPID(t, h))
		if err != nil {
			t.Fatal(err)
		}
		return []float64{peak}
	}
}

func tailLog(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	const line = `time=2026-01-01T00:00:00.000Z level=INFO msg="attached a container" container=4be1f0c2a1d7 name=web`
	sh(t, h, fmt.Sprintf("yes '%s' | head -n %d >>/run/weft/router.log", line, s.size*1e6/(len(line)+1)))

	return func() []float64 {
		return []float64{commandMillis(t, h, 50, "logs", "--tail", "50")}
	}
}

// commandMillis runs a weft command that must print a number of lines, and returns the command's own CPU time.
func commandMillis(t *testing.T, h *netlab.Host, wantLines int, args ...string) float64 {
	cmd := h.Command(t.Context(), weft, args...)
	out, err := cmd.Output()
	if lines := strings.Count(string(out), "\n"); err != nil || lines != wantLines {
		t.Fatalf("weft %s printed %d lines, want %d: %v", args[0], lines, wantLines, err)
	}
	return (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds() * 1000
}

// runComposeService starts a container when all others of its project have just been created, as during
// `docker compose up`. Another host has a service with a volume, so weft checks whether the container is a second copy.
func runComposeService(t *testing.T, s *busySite) func() []float64 {
	service := func(name string) []string {
		args := []string{"--network", "weft", "--volume", name + ":/data"}
		for _, label := range []string{"project=shop", "service=" + name, "oneoff=False", "container-number=1"} {
			args = append(args, "--label", "com.docker.compose."+label)
		}
		return append(args, "busybox", "true")
	}

	h, other := s.launchDocker(t), s.newHost(t, netlab.HostOptions{Docker: true})
	if err := other.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	join(t, other, do(t, h, "token"))
	hasNetwork(t, other)
	docker(t, other, append([]string{"run"}, service("db")...)...)
	for i := range s.size - 1 {
		docker(t, h, append([]string{"create"}, service(fmt.Sprint("service", i))...)...)
	}

	run := func() { docker(t, h, append([]string{"run", "--rm"}, service("web")...)...) }
	return cpuMillis(t, run, routerPID(t, h), dockerdPID(t, h))
}

// attachBesideRules changes the rules that weft keeps for a workload's next attachment.
func attachBesideRules(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	attachWorkload(t, h, "client")
	addNamespaces(t, h, s.size+1)
	attach := func(i int) { do(t, h, "attach", "--allow", "client:80", "netns:"+namespacePath(i)) }
	for i := range s.size {
		attach(i)
	}

	attachAndDetach := func() {
		attach(s.size)
		do(t, h, "detach", "netns:"+namespacePath(s.size))
	}
	return cpuMillis(t, attachAndDetach, routerPID(t, h))
}

// deleteBesideWorkloads makes the request of the CNI and Podman plugins.
func deleteBesideWorkloads(t *testing.T, s *busySite) func() []float64 {
	h := s.launch(t)
	paths := addWorkloads(t, h, s.size+s.rounds)
	deleteNext := func() {
		if err := apiOf(h)("DELETE", paths[0], nil); err != nil {
			t.Fatal(err)
		}
		paths = paths[1:]
	}
	return cpuMillis(t, deleteNext, routerPID(t, h))
}

func createBesideNetworks(t *testing.T, s *busySite) func() []float64 {
	h := s.launchDocker(t)
	addNetworks(t, h, s.size)
	leavesBroken(h, "node", "node mode is off")

	created := 0
	createAndRemove := func() {
		created++
		name := fmt.Sprint("project", created)
		createNetwork(t, h, name)
		docker(t, h, "network", "rm", name)
	}
	return cpuMillis(t, createAndRemove, routerPID(t, h))
}
