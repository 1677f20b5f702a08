package integration

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"weft/internal/netlab"
)

// This file has the operations of TestProjects in which something returns to a subnet that another network has by then.
// They use an observer, which runs no project, and networks and containers that are not part of the model.

// visitorPrefix starts the names of those networks and containers.
const visitorPrefix = "visitor-"

// visit is a short-lived network.
type visit struct {
	l       *projectLab
	network string
	subnet  netip.Prefix
	hosts   []*netlab.Host // that have the network
	members []*replica
}

// newVisit creates a network without --subnet, and starts a container on it.
func (l *projectLab) newVisit(h *netlab.Host) *visit {
	l.visits++
	v := &visit{l: l, network: fmt.Sprint(visitorPrefix, l.visits)}
	v.extendTo(h)
	return v
}

// extendTo creates the network on a host, and starts a container there.
func (v *visit) extendTo(h *netlab.Host, flags ...string) {
	createNetwork(v.l.t, h, append(flags, v.network)...)
	v.hosts = append(v.hosts, h)
	v.run(h)
}

func (v *visit) run(h *netlab.Host) {
	r := &replica{name: fmt.Sprint(v.network, "-", len(v.members)), host: h}
	docker(v.l.t, h, "run", "-d", "--stop-timeout", "0", "--name", r.name, "--network", v.network,
		"--network-alias", "visitor", "busybox", "sh", "-c", "hostname >/tmp/index.html; exec httpd -f -h /tmp")
	v.members = append(v.members, r)
	v.inspect(r)
}

func (v *visit) inspect(r *replica) {
	const format = "{{.Config.Hostname}} {{.State.Pid}} " +
		"{{range .NetworkSettings.Networks}}{{.IPAddress}}/{{.IPPrefixLen}}{{end}}"
	fields := strings.Fields(docker(v.l.t, r.host, "inspect", "-f", format, r.name))
	addr := netip.MustParsePrefix(fields[2])
	r.id, r.netns = fields[0], "/proc/"+fields[1]+"/ns/net"
	r.addrs = map[string]netip.Addr{v.network: addr.Addr()}
	// watchDenied alternates between the two IP versions.
	r.ipv6 = r.addrs
	var err error
	r.netnsID, err = os.Readlink(r.netns)
	v.l.must(err)
	v.subnet = addr.Masked()
}

func (v *visit) end() {
	for _, r := range v.members {
		docker(v.l.t, r.host, "rm", "-f", r.name)
	}
	for _, h := range v.hosts {
		docker(v.l.t, h, "network", "rm", v.network)
	}
}

// reuse creates and removes networks on a host until one gets a subnet. It has two containers, so that one has an
// address that the subnet's former container does not have.
func (l *projectLab) reuse(h *netlab.Host, subnet netip.Prefix) *visit {
	var got []netip.Prefix
	for range 32 {
		v := l.newVisit(h)
		if v.subnet == subnet {
			v.run(h)
			return v
		}
		got = append(got, v.subnet)
		v.end()
	}
	l.t.Fatalf("no network has reused %v; they got %v", subnet, got)
	return nil
}

// keepsApart tries connections between the containers of two networks throughout an operation. Afterwards, neither
// network may resolve the other's containers.
func (l *projectLab) keepsApart(a, b *visit, operation func()) {
	l.t.Helper()
	var w world
	w.replicas = append(append(w.replicas, a.members...), b.members...)
	stop := watchDenied(l.t.Context(), w)
	defer stop()
	operation()

	var checks []func() error
	for _, p := range w.paths() {
		addr := p.to.addrs[p.network]
		if w.permits(p.from, p.to, p.network) {
			continue
		}
		checks = append(checks, func() error {
			if id, _ := fetchBody(p.from, addr.String()+":80", "/", silenceWait); id == p.to.id {
				return fmt.Errorf("%v: the connection works", p)
			}
			if addrs, _ := p.from.lookUp(p.to.name, false); len(addrs) > 0 {
				return fmt.Errorf("%v: the name resolves to %v", p, addrs)
			}
			return nil
		})
	}
	l.must(concurrently(checks))

	breaches, tried := stop()
	l.tried += tried
	// A container may have the same address as a container of the other network.
	for breach := range breaches {
		from, to := w.byID(breach.from), w.byID(breach.to)
		if to == nil || from.addrs[a.network].IsValid() != to.addrs[a.network].IsValid() {
			l.t.Fatalf("%v reached %s (%v) in another network", from, breach.to, to)
		}
	}
}

// movesOut runs the command that doctor advises for a network's disconnected container, which must change its subnet.
func (v *visit) movesOut(problem string) {
	l := v.l
	r := v.members[0]
	old := v.subnet
	followHint(l.t, r.host, weft+" doctor", r.name+problem, "docker restart")
	v.inspect(r)
	if v.subnet == old {
		l.t.Fatalf("%v is still in %v", r, old)
	}
	v.extendTo(l.gateway)
	v.works()
}

// works waits until the first container reaches the last.
func (v *visit) works() {
	from, to := v.members[0], v.members[len(v.members)-1]
	eventually(v.l.t, 30*time.Second, "the network "+v.network+" works", func() error {
		return reachesOnly(from, fmt.Sprint(from, " to ", to), to.addrs[v.network], to, true)
	})
}

func (l *projectLab) joinObserver() {
	l.must(l.observer.WriteFile("/run/token", []byte(do(l.t, l.gateway, "token")), 0o600))
	do(l.t, l.observer, "launch", "--ipalloc-init", "observer", "--token-file", "/run/token")
	hasNetwork(l.t, l.observer)
}

// rejoinAfterReuse resets the observer while a container keeps running, and joins it again.
func (l *projectLab) rejoinAfterReuse() {
	l.step("reset the observer, and rejoin after its subnet was reused", func() {
		old := l.newVisit(l.observer)
		do(l.t, l.observer, "reset")
		heir := l.reuse(l.hosts[0], old.subnet)
		const problem = " has been disconnected since this host was reset"
		l.keepsApart(old, heir, func() {
			l.joinObserver()
			says(l.t, l.observer, 30*time.Second, []string{"status"}, old.members[0].name+problem, "the subnet of the network")
		})
		old.movesOut(problem)
		old.end()
		heir.end()
	})
}

// returnAfterReuse removes the observer while it has a container and a published port, and lets it return.
func (l *projectLab) returnAfterReuse() {
	l.step("remove the observer, and let it return after its subnet was reused", func() {
		const port = "127.0.0.1:8090"
		old := l.newVisit(l.observer)
		do(l.t, l.observer, "expose", "--publish", "8090:visitor:80", "net:"+old.network)
		published := func() error { return answeredBy(l.observer, "the published port", port, old.members) }
		eventually(l.t, 30*time.Second, "the port works", published)

		r, err := reportOf(l.observer)
		l.must(err)
		do(l.t, l.observer, "stop")
		eventually(l.t, 30*time.Second, "remove the observer", func() error {
			_, stderr, err := l.hosts[0].Run(weft, "rmpeer", "--force", r.Router.ID)
			if err != nil {
				return errors.Join(err, errText(stderr))
			}
			return nil
		})

		heir := l.reuse(l.hosts[0], old.subnet)
		l.keepsApart(old, heir, func() {
			do(l.t, l.observer, "launch", "--resume")
			says(l.t, l.observer, 60*time.Second, []string{"status"},
				old.members[0].name+" is disconnected", "port 8090 forwards nothing")
			l.must(answeredBy(l.observer, "the published port", port, nil))
		})

		old.movesOut(" is disconnected")
		eventually(l.t, 30*time.Second, "the port has followed its network", published)
		do(l.t, l.observer, "hide", "--publish", "8090")
		old.end()
		heir.end()
	})
}

// restoreAfterReuse restores a backup in which the observer's host, a client and a namespace are on a removed network,
// whose subnet now belongs to another network of the same host.
func (l *projectLab) restoreAfterReuse() {
	l.step("restore the observer after a subnet was reused", func() {
		observer := l.observer
		stopRouter := func() {
			l.must(syscall.Kill(routerPID(l.t, observer), syscall.SIGTERM))
			eventually(l.t, 30*time.Second, "the router exits", func() error {
				_, _, err := observer.Run("flock", "-n", "/run/weft/weft.lock", "true")
				return err
			})
		}

		old := l.newVisit(observer)
		do(l.t, observer, "expose", "net:"+old.network)
		do(l.t, observer, "client", "add", "phone", "--network", old.network)
		tool, err := observer.Workload(old.network)
		l.must(err)
		namespace := "netns:" + tool.NetNSPath()
		do(l.t, observer, "attach", "net:"+old.subnet.String(), namespace)

		stopRouter()
		backup, err := observer.ReadFile(stateFile)
		l.must(err)

		do(l.t, observer, "launch", "--resume")
		eventually(l.t, 30*time.Second, "the host is exposed", func() error { return exposedTo(observer, old) })
		do(l.t, observer, "hide")
		do(l.t, observer, "client", "rm", "phone")
		do(l.t, observer, "detach", "net:"+old.subnet.String(), namespace)
		old.end()

		heir := l.reuse(observer, old.subnet)
		stopRouter()
		l.must(observer.WriteFile(stateFile, backup, 0o600))
		// As after the loss of the whole directory, nothing records the client's removal.
		sh(l.t, observer, "rm /var/lib/weft/revoked-client-*")
		do(l.t, observer, "launch", "--resume")
		const client = "client:phone is disconnected"
		says(l.t, observer, 30*time.Second, []string{"status"}, client, "weft:expose is disconnected")
		heir.works()
		if exposedTo(observer, heir) == nil || exposedTo(tool, heir) == nil {
			l.t.Fatalf("the host or a namespace was on %s, and reaches %s", old.network, heir.network)
		}
		says(l.t, observer, 30*time.Second, []string{"client", "ls"}, "suspended")
		followHint(l.t, observer, weft+" doctor", client, "weft client rm")
		followHint(l.t, observer, weft+" status", old.network+" is disconnected", "weft detach")

		again := &visit{l: l, network: old.network}
		again.extendTo(l.gateway)
		eventually(l.t, 30*time.Second, "the host has followed its network", func() error { return exposedTo(observer, again) })
		do(l.t, observer, "hide")
		again.end()
		heir.end()
	})
}

func exposedTo(from doer, v *visit) error {
	r := v.members[len(v.members)-1]
	return reachesOnly(from, "the host to "+r.String(), r.addrs[v.network], r, true)
}

// dispute gives the assigned subnet of a network to another name on the observer.
func (l *projectLab) dispute() {
	l.step("dispute a subnet", func() {
		first := l.newVisit(l.hosts[0])
		first.extendTo(l.hosts[2])
		rival := &visit{l: l, network: first.network + "-rival"}
		rival.extendTo(l.observer, "--subnet", first.subnet.String())
		conflict := fmt.Sprintf("the networks %s, %s share the subnet %v", first.network, rival.network, first.subnet)
		l.keepsApart(first, rival, func() {
			for _, h := range []*netlab.Host{l.hosts[0], l.hosts[2], l.observer} {
				says(l.t, h, 30*time.Second, []string{"status"}, conflict)
				doctorReports(l.t, h, "share the")
			}
			first.works()
		})
		first.end()
		rival.end()
	})
}
