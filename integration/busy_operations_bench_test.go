package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/dev/bench/measure"
	"weft/host/netns"
	"weft/internal/netlab"
)

// busyOperations are the subtests of TestBusyBench. Unless a title names another unit, a result is the router's CPU
// time in milliseconds. Operations that take a release many seconds have few rounds.
var busyOperations = []busyOperation{
	{
		name:    "oplog",
		rows:    []string{"Longest delay of a new name, %d oplog entries (ms)"},
		usual:   350,
		rounds:  1,
		prepare: announceBesideOplog,
	},
	{
		name:          "join",
		rows:          []string{"Join, both routers, %d networks", "The same, one network"},
		usual:         25,
		baseline:      1,
		rounds:        3,
		tenfoldRounds: 1,
		prepare:       joinBesideNetworks,
	},
	{
		name:          "ports",
		rows:          []string{"Publish and hide %d ports"},
		usual:         512,
		tenfoldRounds: 1,
		prepare:       publishRanges,
	},
	{
		name:    "bridges",
		rows:    []string{"`docker run -p` on one of %d bridges", "The same, dockerd"},
		usual:   15,
		prepare: runBesideBridges,
	},
	{
		name:    "catalog",
		rows:    []string{"Unrelated change, %d catalog queries (queries ended)"},
		usual:   15,
		rounds:  3,
		prepare: changeBesideWatchers,
	},
	{
		name:     "run",
		rows:     []string{"`docker run --rm`, %d networks", "The same, only the network weft"},
		usual:    25,
		baseline: 1,
		prepare:  runBesideNetworks,
	},
	{
		name:          "restart",
		rows:          []string{"`docker restart`, on %d networks", "The same, dockerd"},
		usual:         10,
		rounds:        5,
		tenfoldRounds: 1,
		prepare:       restartOnNetworks,
	},
	{
		// The tenfold size is that of a reverse proxy with a network for each project.
		name:    "proxy",
		rows:    []string{"`docker restart`, on %d networks", "The same, dockerd"},
		usual:   3,
		rounds:  5,
		prepare: restartOnNetworks,
	},
	{
		name:    "memory",
		rows:    []string{"Router restart, %d clients of %[1]d servers (peak MiB)"},
		usual:   20,
		rounds:  3,
		prepare: restartWithRules,
	},
	{
		name:    "logs",
		rows:    []string{"`weft logs --tail 50`, %d MB (the command's CPU)"},
		usual:   10,
		prepare: tailLog,
	},
	{
		name:    "compose",
		rows:    []string{"Run one of %d Compose services", "The same, dockerd"},
		usual:   10,
		prepare: runComposeService,
	},
	{
		name:    "allow",
		rows:    []string{"`weft attach --allow` and `detach`, %d workloads with rules"},
		usual:   30,
		prepare: attachBesideRules,
	},
	{
		name:    "webui",
		rows:    []string{"Web UI open for 2.5 s, %d workloads"},
		usual:   30,
		rounds:  3,
		prepare: watchWebUI,
	},
	{
		name:    "sockets",
		rows:    []string{"Ten loopback requests, %d TCP connections", "The same on the UNIX socket"},
		usual:   400,
		prepare: requestBesideConnections,
	},
	{
		name:    "processes",
		rows:    []string{"The same from Docker's group, %d processes"},
		usual:   300,
		rounds:  3,
		prepare: requestBesideProcesses,
	},
	{
		name:    "containers",
		rows:    []string{"`weft containers`, both routers, %d workloads", "The same, the command's CPU"},
		usual:   30,
		prepare: listContainers,
	},
	{
		name:    "whois",
		rows:    []string{"`GET /whois`, both routers, %d workloads"},
		usual:   30,
		isNew:   true,
		prepare: askWhois,
	},
	{
		name:    "events",
		rows:    []string{"`weft events NAME`, both routers, %d events"},
		usual:   190,
		isNew:   true,
		prepare: listEvents,
	},
	{
		name:    "del",
		rows:    []string{"CNI DEL, %d workloads"},
		usual:   30,
		prepare: deleteBesideWorkloads,
	},
	{
		name:    "create",
		rows:    []string{"`docker network create` and `rm`, %d networks"},
		usual:   25,
		prepare: createBesideNetworks,
	},
	{
		name:    "external",
		rows:    []string{"2,000 queries for %d external names, router and dockerd", "The same on a bridge"},
		usual:   10,
		prepare: repeatExternalNames,
	},
	{
		name:    "external-once",
		rows:    []string{"%d external names, each asked once, router and dockerd", "The same on a bridge"},
		usual:   500,
		prepare: askNewExternalNames,
	},
	{
		name:    "idle",
		rows:    []string{"Idle, %d networks (wake-ups a second)", "The same, dockerd"},
		usual:   5,
		rounds:  3,
		prepare: idleBesideNetworks,
	},
}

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

const (
	loopbackAPI = "http://127.0.0.1:6784"
	tenRequests = "for i in $(seq 10); do busybox wget -Y off -q -O /dev/null " + loopbackAPI + "/hosts; done"
)

// numberedAddrs returns the addresses with the numbers from first to end-1 in a /16. No two are adjacent, so weft
// cannot merge them into ranges.
func numberedAddrs(prefix string, first, end int) (addrs []string) {
	for i := first; i < end; i++ {
		addrs = append(addrs, fmt.Sprintf("%s.%d.%d", prefix, 100+i/100, 1+i%100*2))
	}
	return addrs
}

// addNamespaces creates bare network namespaces, which are much cheaper than netlab's workloads.
func addNamespaces(t *testing.T, h *netlab.Host, n int) {
	sh(t, h, fmt.Sprintf("seq -f 'netns add n%%g' 0 %d | ip -batch -", n-1))
}

func namespacePath(i int) string { return fmt.Sprint("/run/netns/n", i) }

// attachByCNI attaches a namespace by the route of the CNI and Podman plugins, and returns the workload's API path.
func attachByCNI(t *testing.T, h *netlab.Host, namespace int, request map[string]any) string {
	path := fmt.Sprintf("/workloads/cni:%s:eth0", request["name"])
	request["netns"] = namespacePath(namespace)
	err := h.Do(func() (err error) {
		request["nsid"], err = netns.ID(namespacePath(namespace))
		return err
	})
	if err == nil {
		err = apiOf(h)("POST", path, request)
	}
	if err != nil {
		t.Fatalf("%s: POST %s: %v", h.Name(), path, err)
	}
	return path
}

// addWorkloads attaches workloads named n0, n1 and so on to the network weft, and returns their API paths.
func addWorkloads(t *testing.T, h *netlab.Host, n int) (paths []string) {
	addNamespaces(t, h, n)
	for i := range n {
		paths = append(paths, attachByCNI(t, h, i, map[string]any{"network": "weft", "name": fmt.Sprint("n", i)}))
	}
	return paths
}

// addNetworks creates networks with one workload each. The workloads are named n0, n1 and so on.
func addNetworks(t *testing.T, h *netlab.Host, n int) {
	addNamespaces(t, h, n)
	for i := range n {
		attachByCNI(t, h, i, map[string]any{"network": fmt.Sprint("net", i), "named": true, "name": fmt.Sprint("n", i)})
	}
}

func dockerdPID(t *testing.T, h *netlab.Host) (pid int) {
	if _, err := fmt.Sscan(sh(t, h, "cat /run/docker.pid"), &pid); err != nil {
		t.Fatal(err)
	}
	return pid
}

// httpClientIn returns a client that connects from the namespaces of a host or workload, given its method Do.
func httpClientIn(t *testing.T, inside func(func() error) error) *http.Client {
	dial := func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		err = inside(func() (err error) {
			conn, err = net.Dial(network, addr)
			return err
		})
		return conn, err
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial}}
	t.Cleanup(client.CloseIdleConnections)
	return client
}

// fetchAll reads a response to its end, and returns its header. A status other than 200 is an error.
func fetchAll(ctx context.Context, client *http.Client, url string) (http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", url, response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return response.Header, err
}
