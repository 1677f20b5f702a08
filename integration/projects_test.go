package integration

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// projectFile is the Compose file of both projects.
const projectFile = `
x-server: &server
  image: busybox
  command: sh -c 'hostname >/tmp/index.html; exec httpd -f -h /tmp'
  restart: always
  stop_grace_period: 0s
services:
  web:
    <<: *server
    labels: {weft.balance: web, weft.service: http=80, traefik.enable: "true"}
  db:
    <<: *server
    labels: {weft.allow: "web.${COMPOSE_PROJECT_NAME}_default:80"}
  store:
    <<: *server
    labels: {weft.allow: "web.${COMPOSE_PROJECT_NAME}_default:80"}
    volumes: ["data:/data"]
    profiles: [state]
volumes:
  data:
networks:
  default: {driver: weft, ipam: {driver: weft}, enable_ipv6: true}
`

// smallRange has 16 subnets, of which two stay reserved for removed networks.
const smallRange = "10.40.0.0/20"

// smallSubnet is that of the project blog. weft assigns the one of shop.
const smallSubnet = `
networks:
  default: {ipam: {config: [{subnet: 10.40.2.0/26}]}}
`

func publishedPort(project string) string {
	return strconv.Itoa(8080 + slices.Index(projects, project))
}

// Two dual-stack Compose projects with the same service names share three hosts, with virtual IPs, access rules,
// published ports, the catalog and a WireGuard client. After each random operation, who resolves and reaches whom must
// match a model in both IP versions, and no denied connection may succeed during one. Addresses are reused, and
// the UDP and TCP flows of their former holders stay open throughout. So are subnets, to which an observer then
// returns after a reset, a removal and a restore. One host reboots with a damaged state file. A service with state
// moves, and fails over from a dead and from a partitioned host, whose outdated copies then return.
//
// WEFT_SEED selects the first seed, WEFT_SEEDS how many run, and WEFT_SIZE the rounds of all operations in each.
//
//weft:stage projects
func TestProjects(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "nft", "wg", "wg-quick")
	rounds := testenv.Size(t, 1)
	t.Parallel()
	// Parallel subtests start last. That suits this test, whose flows use CPU time for as long as it runs.
	for _, seed := range testenv.Seeds(t, 1) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			l := newProjectLab(t, seed)
			for range rounds {
				operations := l.operations()
				for _, i := range l.random.Perm(len(operations)) {
					operations[i]()
				}
			}
			l.exhaustFreshAddresses()

			t.Logf("%d of %d flows were denied to a new holder", l.flows.tested, len(l.flows.all))
			if l.flows.tested == 0 {
				t.Error("no flow has outlived its container")
			}
			t.Logf("%d denied connections were tried during the operations", l.tried)
			if l.tried == 0 {
				t.Error("the model denies nothing")
			}
		})
	}
}

// projectLab is the hosts of TestProjects, and their model.
type projectLab struct {
	world
	t        *testing.T
	random   *rand.Rand
	lab      *netlab.Lab
	hosts    []*netlab.Host
	gateway  *netlab.Host // of the laptop and the published ports
	dead     *netlab.Host // nil if there is none
	observer *netlab.Host // not among hosts
	visits   int          // how many networks it and the others have created besides the projects'
	laptop   *device
	file     string
	subnets  map[string]netip.Prefix // by network, as first assigned
	renamed  []string                // all names that `docker rename` has given
	steps    int
	tried    int
	flows    *openFlows
	static   int // how many addresses were reused as static IPs, or in a recovery
}

func newProjectLab(t *testing.T, seed uint64) *projectLab {
	// A router panics if a partial reconciliation differs from a full one.
	lab := newLab(t, "WEFTTEST_VERIFY=1")
	l := &projectLab{t: t, random: rand.New(rand.NewPCG(seed, 0)), lab: lab, subnets: map[string]netip.Prefix{}}
	l.allow = map[string]string{}
	l.hosts = catalogHostsWith(t, l.lab, []string{"--ipalloc-range", smallRange}, "host1", "host2", "host3")
	l.gateway, l.file = l.hosts[1], filepath.Join(l.lab.Dir(), "compose.yaml")
	l.observer = newHosts(t, l.lab, netlab.HostOptions{Docker: true}, "observer")[0]
	l.must(l.observer.ImportImage("busybox"))
	l.joinObserver()

	l.must(os.WriteFile(l.file, []byte(projectFile), 0o600))
	l.must(os.WriteFile(l.file+".blog", []byte(smallSubnet), 0o600))
	l.flows = l.newFlows()
	for i, project := range projects {
		l.compose(l.hosts[i], project, "up", "-d")
		l.compose(l.hosts[i+1], project, "up", "-d")
		do(t, l.gateway, "expose", "--publish", publishedPort(project)+":web."+networkOf(project)+":80")
	}
	l.home = l.hosts[0]
	l.compose(l.home, "shop", "up", "-d", "store")
	l.laptop = newDevice(t, newHosts(t, l.lab, netlab.HostOptions{}, "laptop")[0], l.gateway)
	l.laptop.up(t, "laptop", do(t, l.gateway, "client", "add", "laptop", "--network", networkOf("shop")))

	l.step("start", func() { l.compose(l.hosts[1], "blog", "run", "-d", "--name", "first-job", "web") })
	// The job is removed early, so that the hold on its address ends during the test.
	l.step("remove a job of blog on host2", func() {
		docker(t, l.hosts[1], "rm", "-f", "first-job")
	})
	return l
}

func (l *projectLab) compose(h *netlab.Host, project string, args ...string) {
	l.t.Helper()
	command := []string{"docker-compose", "-p", project, "-f", l.file}
	if project == "blog" {
		command = append(command, "-f", l.file+".blog")
	}
	if out, stderr, err := h.Run(append(command, args...)...); err != nil {
		l.t.Fatalf("%s: docker-compose -p %s %s: %v\n%s%s", h.Name(), project, strings.Join(args, " "), err, out, stderr)
	}
}

// running returns the hosts that are not dead.
func (l *projectLab) running() []*netlab.Host {
	return slices.DeleteFunc(slices.Clone(l.hosts), func(h *netlab.Host) bool { return h == l.dead })
}

// step applies an operation while denied connections are tried, and waits until the hosts match the model.
func (l *projectLab) step(what string, operation func()) {
	l.t.Helper()
	before := l.clone()
	began := time.Now()
	stop := watchDenied(l.t.Context(), before)
	defer stop()

	l.t.Log(what)
	l.steps++
	operation()
	l.readDocker()
	l.followFlows()
	// A project's network keeps a removed container's name from other projects for up to 80 s.
	took := eventually(l.t, 90*time.Second, "after "+what, l.compare)

	breaches, tried := stop()
	l.tried += tried
	for b := range breaches {
		from, to := cmp.Or(l.byID(b.from), before.byID(b.from)), l.byID(b.to)
		// The connection is no breach if this operation has allowed it.
		if to == nil || !l.permits(from, to, b.network) {
			l.t.Fatalf("during %s, %v reached %s (%v) in %s", what, from, b.to, cmp.Or(to, before.byID(b.to)), b.network)
		}
	}

	l.checkFlows(what, before)
	l.openNewFlows()
	l.t.Logf("  %d containers; took %.1f s, and matched after %.1f s",
		len(l.replicas), (time.Since(began) - took).Seconds(), took.Seconds())
}

// readDocker lists the running containers.
func (l *projectLab) readDocker() {
	l.replicas = nil
	for _, h := range l.running() {
		ids := strings.Fields(docker(l.t, h, "ps", "-q"))
		if len(ids) == 0 {
			continue
		}

		var containers []struct {
			Name   string
			State  struct{ Pid int }
			Config struct {
				Hostname string
				Labels   map[string]string
			}
			NetworkSettings struct {
				Networks map[string]struct {
					IPAddress         netip.Addr
					GlobalIPv6Address netip.Addr
					IPPrefixLen       int
					Aliases           []string
				}
			}
		}
		if err := json.Unmarshal([]byte(docker(l.t, h, append([]string{"inspect"}, ids...)...)), &containers); err != nil {
			l.t.Fatal(err)
		}

		for _, info := range containers {
			r := &replica{
				id:      info.Config.Hostname,
				name:    info.Name[1:],
				host:    h,
				netns:   fmt.Sprintf("/proc/%d/ns/net", info.State.Pid),
				project: info.Config.Labels["com.docker.compose.project"],
				service: info.Config.Labels["com.docker.compose.service"],
				oneOff:  info.Config.Labels["com.docker.compose.oneoff"] != "False",
				allow:   strings.TrimSuffix(info.Config.Labels["weft.allow"], ":80"),
				addrs:   map[string]netip.Addr{},
				ipv6:    map[string]netip.Addr{},
				aliases: map[string][]string{},
			}
			r.slot = h.Name() + "/" + r.id
			if number := info.Config.Labels["com.docker.compose.container-number"]; number != "" && !r.oneOff {
				r.slot = strings.Join([]string{h.Name(), r.project, r.service, number}, "/")
			}
			// The ID is empty if the container has just exited, and Do then fails.
			r.netnsID, _ = os.Readlink(r.netns)
			for network, n := range info.NetworkSettings.Networks {
				r.aliases[network], r.ipv6[network] = n.Aliases, n.GlobalIPv6Address
				r.addrs[network] = n.IPAddress
				if !l.subnets[network].IsValid() {
					l.subnets[network] = netip.PrefixFrom(n.IPAddress, n.IPPrefixLen).Masked()
				}
			}
			l.replicas = append(l.replicas, r)
		}
	}

	// The order must not depend on Docker's random IDs, so that a seed always picks the same containers.
	key := func(r *replica) string { return fmt.Sprint(r.host.Name(), r.name) }
	slices.SortFunc(l.replicas, func(a, b *replica) int { return strings.Compare(key(a), key(b)) })
}
