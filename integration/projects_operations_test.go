package integration

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"

	"weft/internal/netlab"
)

// operations returns the events of TestProjects. Each picks its own targets, and has one or more steps.
func (l *projectLab) operations() []func() {
	return []func(){
		l.up, l.downAndUp, l.runJob, l.scale, l.rename, l.connect, l.inherit, l.recreate,
		l.restartRouter, l.crashRouter, l.restartDocker,
		l.replaceRules, l.flushFirewall, l.resetHost,
		l.killHost, l.damageAndReboot, l.cutOffHost,
		l.rejoinAfterReuse, l.returnAfterReuse, l.restoreAfterReuse, l.dispute,
	}
}

func pickOne[T any](l *projectLab, from []T) T { return from[l.random.IntN(len(from))] }

// pickReplica returns a container of a service that is not a one-off.
func (l *projectLab) pickReplica(services ...string) *replica {
	return pickOne(l, slices.DeleteFunc(slices.Clone(l.replicas), func(r *replica) bool {
		return r.oneOff || !slices.Contains(services, r.service)
	}))
}

func (l *projectLab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// up starts a project on a host that can reach the others.
func (l *projectLab) up() {
	h := pickOne(l, slices.DeleteFunc(l.running(), func(h *netlab.Host) bool { return h == l.away }))
	project := pickOne(l, projects)
	l.step(fmt.Sprintf("up %s on %s", project, h.Name()), func() { l.compose(h, project, "up", "-d") })
}

// downAndUp removes a project from all hosts, and starts it on two.
func (l *projectLab) downAndUp() {
	project := pickOne(l, projects)
	l.step("down "+project, func() {
		// Other containers must leave the project's network, or the network would stay.
		for _, r := range l.replicas {
			switch _, on := r.addrs[networkOf(project)]; {
			case on && r.project == "":
				docker(l.t, r.host, "rm", "-f", r.name)
			case on && r.project != project:
				docker(l.t, r.host, "network", "disconnect", networkOf(project), r.name)
			}
		}
		for _, h := range l.hosts {
			l.compose(h, project, "--profile", "state", "down", "--remove-orphans")
		}
	})

	order := l.random.Perm(len(l.hosts))
	first, second := l.hosts[order[0]], l.hosts[order[1]]
	l.step(fmt.Sprintf("up %s on %s and %s", project, first.Name(), second.Name()), func() {
		l.compose(first, project, "up", "-d")
		l.compose(second, project, "up", "-d")
		if project == "shop" {
			l.upStore()
		}
	})
}

func (l *projectLab) runJob() {
	r := l.pickReplica("web")
	name := fmt.Sprint("job-", l.random.Uint32())
	l.step(fmt.Sprintf("run web of %s on %s", r.project, r.host.Name()), func() {
		l.compose(r.host, r.project, "run", "-d", "--name", name, "web")
	})
}

func (l *projectLab) scale() {
	r := l.pickReplica("web")
	scale := fmt.Sprint("web=", 2+l.random.IntN(2))
	l.step(fmt.Sprintf("scale %s of %s on %s", scale, r.project, r.host.Name()), func() {
		l.compose(r.host, r.project, "up", "-d", "--scale", scale)
	})
}

func (l *projectLab) rename() {
	r := l.pickReplica("web", "db")
	name := fmt.Sprint("renamed-", len(l.renamed))
	l.renamed = append(l.renamed, name)
	l.step(fmt.Sprintf("rename %v to %s", r, name), func() { docker(l.t, r.host, "rename", r.name, name) })
}

// recreate replaces a container, as an update does. Its successor must get its addresses.
func (l *projectLab) recreate() {
	old := pickOne(l, slices.DeleteFunc(slices.Clone(l.replicas), func(r *replica) bool {
		return r.oneOff || r.project == "" || slices.Contains(l.renamed, r.name)
	}))
	l.step(fmt.Sprintf("recreate %s of %s on %s", old.service, old.project, old.host.Name()), func() {
		l.compose(old.host, old.project, "up", "-d", "--force-recreate", "--no-deps", old.service)
		l.awaitEndOfFlowsTo(old.host)
	})

	network := networkOf(old.project)
	for _, r := range l.replicas {
		if r.host != old.host || r.name != old.name {
			continue
		}
		if r.id == old.id || r.addrs[network] != old.addrs[network] || r.ipv6[network] != old.ipv6[network] {
			l.t.Fatalf("%v is %s at %v, after %s at %v", r, r.id, r.addrs[network], old.id, old.addrs[network])
		}
		l.t.Logf("  %v has kept %v and %v", r, r.addrs[network], r.ipv6[network])
	}
}

// connect connects a container to the other project's network, or disconnects it.
func (l *projectLab) connect() {
	r := l.pickReplica("web", "db")
	other := projects[1-slices.Index(projects, r.project)]
	if _, on := r.addrs[networkOf(other)]; on {
		l.step(fmt.Sprintf("disconnect %v from %s", r, other), func() {
			docker(l.t, r.host, "network", "disconnect", networkOf(other), r.name)
		})
		return
	}

	l.step(fmt.Sprintf("connect %v to %s", r, other), func() {
		// Starting db creates the network on this host.
		l.compose(r.host, other, "up", "-d", "db")
		docker(l.t, r.host, "network", "connect", networkOf(other), r.name)
	})
}

// inherit gives the address of a container without rules to one with rules, without waiting for the hold to end.
func (l *projectLab) inherit() {
	network := networkOf("blog")
	r := pickOne(l, slices.DeleteFunc(slices.Clone(l.replicas), func(r *replica) bool {
		return r.project != "blog" || r.service != "web"
	}))
	l.step(fmt.Sprintf("remove %v", r), func() { docker(l.t, r.host, "rm", "-f", r.name) })
	l.static++
	l.runGuarded(r.host, "--ip", r.addrs[network].String())
	l.step(fmt.Sprintf("up blog on %s", r.host.Name()), func() { l.compose(r.host, "blog", "up", "-d") })
}

// runGuarded starts a container on the network of blog that admits only its web.
func (l *projectLab) runGuarded(h *netlab.Host, flags ...string) {
	name := fmt.Sprint("guarded-", l.random.Uint32())
	network := networkOf("blog")
	l.step(fmt.Sprintf("run %s on %s %v", name, h.Name(), flags), func() {
		docker(l.t, h, slices.Concat([]string{"run", "-d", "--rm", "--stop-timeout", "0", "--name", name,
			"--network", network, "--label", "weft.allow=web." + network + ":80"}, flags,
			[]string{"busybox", "sh", "-c", "hostname >/tmp/index.html; exec httpd -f -h /tmp"})...)
	})
}

// exhaustFreshAddresses starts containers until weft has allocated an address again, unless it already has.
func (l *projectLab) exhaustFreshAddresses() {
	for i := 0; l.flows.reused <= l.static; i++ {
		if i == 16 {
			l.t.Fatal("weft has not allocated any address twice; use a smaller subnet")
		}
		// Creating db creates the network on this host.
		l.compose(l.hosts[1], "blog", "up", "--no-start", "db")
		l.runGuarded(l.hosts[1])
	}
}

func (l *projectLab) restartRouter() {
	h := pickOne(l, l.hosts)
	l.step("restart the router on "+h.Name(), func() {
		l.must(syscall.Kill(routerPID(l.t, h), syscall.SIGTERM))
		do(l.t, h, "launch", "--resume")
	})
}

func (l *projectLab) crashRouter() {
	h := pickOne(l, l.hosts)
	l.step("crash the router on "+h.Name(), func() {
		l.must(syscall.Kill(routerPID(l.t, h), syscall.SIGKILL))
		do(l.t, h, "launch", "--resume")
	})
}

func (l *projectLab) restartDocker() {
	h := pickOne(l, l.hosts)
	l.keepingServices("restart Docker on "+h.Name(), func() { l.must(h.RestartDocker()) })
}

// keepingServices is a step after which all containers but the one-offs must run.
func (l *projectLab) keepingServices(what string, operation func()) {
	l.t.Helper()
	before := l.clone()
	l.step(what, operation)
	l.requireServices(before)
}

func (l *projectLab) requireServices(of world) {
	for _, r := range of.replicas {
		if !r.oneOff && l.byID(r.id) == nil {
			l.t.Fatalf("%v is not running", r)
		}
	}
}

// replaceRules makes a database admit its peers instead of web, or removes that rule again.
func (l *projectLab) replaceRules() {
	r := l.pickReplica("db")
	if _, replaced := l.allow[r.slot]; !replaced {
		l.allowPeers(r)
		return
	}
	l.step(fmt.Sprintf("remove the rules of %v", r), func() {
		do(l.t, r.host, "attach", "--remove-allow", r.name)
		delete(l.allow, r.slot)
	})
}

func (l *projectLab) allowPeers(r *replica) {
	source := "db." + networkOf(r.project)
	l.step(fmt.Sprintf("allow only %s at %v", source, r), func() {
		do(l.t, r.host, "attach", "--allow", source+":80", r.name)
		l.allow[r.slot] = source
	})
}

// resetHost makes a host leave and join again while its containers run. Those with --allow rules return closed.
func (l *projectLab) resetHost() {
	db := pickOne(l, slices.DeleteFunc(slices.Clone(l.replicas), func(r *replica) bool {
		return r.service != "db" || r.host == l.gateway
	}))
	l.allowPeers(db)

	l.keepingServices("reset "+db.host.Name(), func() {
		out, stderr, err := db.host.Run(weft, "reset")
		l.must(errors.Join(err, hasParts(out+stderr, db.name)))
		for slot := range l.allow {
			switch {
			case !strings.HasPrefix(slot, db.host.Name()+"/"):
			case slices.ContainsFunc(l.replicas, func(r *replica) bool { return r.slot == slot }):
				l.allow[slot] = "nothing"
			default:
				delete(l.allow, slot)
			}
		}
		l.must(db.host.WriteFile("/run/token", []byte(do(l.t, l.gateway, "token")), 0o600))
		do(l.t, db.host, "launch", "--catalog", "--token-file", "/run/token")
	})

	for _, closed := range l.replicas {
		if l.allow[closed.slot] == "nothing" {
			l.allowPeers(closed)
		}
	}
}

func (l *projectLab) flushFirewall() {
	h := l.pickReplica("db").host
	l.step("flush the ruleset on "+h.Name(), func() {
		// Docker needs its own rules back, as after a reload of a firewall that includes them.
		sh(l.t, h, "iptables-save >/run/iptables.rules; nft flush ruleset; iptables-restore </run/iptables.rules")
	})
}

func (l *projectLab) killHost() {
	h := pickOne(l, l.hosts)
	l.moveStore(h)
	before := l.clone()
	l.step("kill "+h.Name(), func() {
		l.must(h.Kill())
		l.away, l.dead = h, h
		l.dormant = slices.DeleteFunc(slices.Clone(l.replicas), func(r *replica) bool { return r.host != h })
	})

	l.failOver()
	l.up()
	// On another host, `up` may have removed replicas of web that an earlier `scale` added.
	before.replicas = slices.DeleteFunc(before.replicas, func(r *replica) bool {
		return r.host != h && r.service == "web" && l.byID(r.id) == nil
	})

	l.step("boot "+h.Name(), func() {
		do(l.t, h, "launch", "--resume")
		l.must(h.StartDocker())
		l.away, l.dead, l.dormant = nil, nil, nil
	})
	l.requireServices(before)
	l.removeOutdatedStore()
}

func (l *projectLab) cutOffHost() {
	h := pickOne(l, l.hosts)
	l.moveStore(h)
	others := slices.DeleteFunc(slices.Clone(l.hosts), func(o *netlab.Host) bool { return o == h })
	// The observer is cut off too, or it would relay.
	others = append(others, l.observer)
	l.step("cut off "+h.Name(), func() {
		for _, o := range others {
			l.must(l.lab.Cut(h, o))
		}
		l.away = h
	})

	l.failOver()
	l.up()
	l.keepingServices("reconnect "+h.Name(), func() {
		for _, o := range others {
			l.must(l.lab.Heal(h, o))
		}
		l.away = nil
	})
	l.removeOutdatedStore()
}
