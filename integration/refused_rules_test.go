package integration

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// refusalLab is a host whose kernel refuses transactions on demand. Its workload db accepts only web.
type refusalLab struct {
	lab                      *netlab.Lab
	h                        *netlab.Host
	kernel                   refusingKernel
	web, db, stranger, apart *workload
}

const (
	refusalWeb     = "10.32.0.101"
	refusalSubject = "10.32.0.110" // the address that a test adds and removes
)

func newRefusalLab(t *testing.T, o netlab.HostOptions) *refusalLab {
	l := &refusalLab{lab: newLab(t)}
	l.h = newHosts(t, l.lab, o, "host1")[0]
	l.web, l.db = l.workload(t, "web", refusalWeb), l.workload(t, "db", "10.32.0.102")
	l.stranger, l.apart = l.workload(t, "stranger", "10.32.0.103"), l.workload(t, "apart", "10.40.1.4")
	return l
}

// workload returns an unattached namespace that serves port 80.
func (l *refusalLab) workload(t *testing.T, name, addr string) *workload {
	w := newPod(t, l.h, name)
	w.addr, w.container = addr, "netns:"+w.NetNSPath()
	w.servesPorts(t, 80)
	return w
}

func (l *refusalLab) launch(t *testing.T, flags ...string) {
	t.Helper()
	if out, err := l.kernel.run(t, l.h, append([]string{"launch"}, flags...)...); err != nil {
		t.Fatalf("weft launch: %v\n%s", err, out)
	}
}

// command returns a function that runs weft, and returns an error that includes its message.
func (l *refusalLab) command(args ...string) func() error {
	return func() error {
		if _, stderr, err := l.h.Run(append([]string{weft}, args...)...); err != nil {
			return errors.New(stderr)
		}
		return nil
	}
}

func (l *refusalLab) attachAll() error {
	return errors.Join(
		l.command("attach", l.web.addr+"/12", l.web.container)(),
		l.command("attach", "--allow", refusalWeb, l.db.addr+"/12", l.db.container)(),
		l.command("attach", l.stranger.addr+"/12", l.stranger.container)(),
		l.command("attach", l.apart.addr+"/24", l.apart.container)())
}

func (l *refusalLab) start(t *testing.T, flags ...string) {
	t.Helper()
	l.launch(t, flags...)
	if err := l.attachAll(); err != nil {
		t.Fatal(err)
	}
}

// forbidden returns the connections that must never succeed, and more.
func (l *refusalLab) forbidden(more ...attempt) []attempt {
	return append(more, denied(l.stranger, l.db.addr+":80"), denied(l.web, l.apart.addr+":80"))
}

// running is forbidden with the connection that the rules allow.
func (l *refusalLab) running(more ...attempt) []attempt {
	return l.forbidden(append(more, allowed(l.web, l.db.addr+":80"))...)
}

// recovers ends the refusals, waits until the router has nothing left to apply, and returns their number.
func (l *refusalLab) recovers(t *testing.T) (refused int) {
	t.Helper()
	refused = l.kernel.refuse(nil)
	eventually(t, 40*time.Second, "the router recovers", func() error {
		r, err := reportOf(l.h)
		for _, n := range r.Router.Notices {
			if strings.Contains(n, "has not accepted the firewall rules") {
				return errText(n)
			}
		}
		return err
	})
	return refused
}

// eachTransaction repeats a round until it has had each of its transactions refused, once and then permanently. The
// round must pass refuse to the kernel, and return how many transactions were refused.
func eachTransaction(t *testing.T, what string, round func(what string, refuse func([]byte) bool) int) {
	t.Helper()
	count := 0
	for round(fmt.Sprintf("%s, with transaction %d refused once", what, count+1), nth(count+1, false)) > 0 {
		count++
		if count > 50 {
			t.Fatalf("%s takes too many transactions", what)
		}
	}
	if count == 0 {
		t.Fatalf("%s takes no transaction", what)
	}

	t.Logf("%s takes %d transactions", what, count)
	for n := 1; n <= count; n++ {
		round(fmt.Sprintf("%s, with transaction %d and all later ones refused", what, n), nth(n, true))
	}
}

func mustSay(t *testing.T, what string, err error, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("%s: want an error with %q, got: %v", what, text, err)
		}
	}
}

// change is a pair of operations that permit and forbid a connection.
type change struct {
	add, remove func() error
	from        *workload
	to          *string
	never       []attempt
	// restricts means that remove is a restriction, so that the connection works until the kernel has accepted it.
	restricts bool
}

func (c change) connection(works bool) []attempt {
	return append([]attempt{{c.from, "tcp", *c.to + ":80", works}}, c.never...)
}

// stored lists all that an addition could leave behind.
func (l *refusalLab) stored(t *testing.T) string {
	links := sh(t, l.h, "ip -o link | grep -o 'vwe[0-9a-f]*\\|wefthost' | sort")
	return fmt.Sprintln(links, len(listClients(t, l.h)), do(t, l.h, "status", "routes"), do(t, l.h, "ps", "--all"))
}

// sweepAddition checks that an addition either works, or fails and is undone.
func (l *refusalLab) sweepAddition(t *testing.T, c change) {
	eachTransaction(t, "the addition", func(what string, refuse func([]byte) bool) int {
		before := l.stored(t)
		l.kernel.refuse(refuse)
		err := c.add()
		holds(t, what, l.running(c.connection(err == nil)...)...)

		refused := l.recovers(t)
		if err != nil {
			mustSay(t, what, err, refusedReason)
			if after := l.stored(t); after != before {
				t.Fatalf("%s: before:\n%safter:\n%s", what, before, after)
			}
			if err := c.add(); err != nil {
				t.Fatalf("%s: the next attempt: %v", what, err)
			}
			holds(t, what+": the next attempt", c.connection(true)...)
		}

		if err := c.remove(); err != nil {
			t.Fatalf("%s: undo: %v", what, err)
		}
		return refused
	})
}

// sweepRemoval checks that a removal is either enforced, or fails and is enforced later.
func (l *refusalLab) sweepRemoval(t *testing.T, c change) {
	eachTransaction(t, "the removal", func(what string, refuse func([]byte) bool) int {
		if err := c.add(); err != nil {
			t.Fatalf("%s: prepare: %v", what, err)
		}
		holds(t, what+": before", c.connection(true)[0])

		l.kernel.refuse(refuse)
		err := c.remove()
		if err == nil || !c.restricts {
			holds(t, what, l.running(c.connection(false)...)...)
		} else {
			holds(t, what, l.running()...)
		}
		if err == nil {
			return l.recovers(t)
		}

		mustSay(t, what, err, "stored but not enforced yet", refusedReason)
		statusWarns(t, l.h, "no addition or new restriction takes effect")
		refused := l.recovers(t)
		holds(t, what+": afterwards", l.running(c.connection(false)...)...)
		return refused
	})
}

// receivedNothing checks that no datagram has reached a closed port of a workload.
func (w *workload) receivedNothing(t *testing.T) {
	t.Helper()
	if snmp, stderr, err := w.Run("cat", "/proc/net/snmp"); !regexp.MustCompile(`Udp: \d+ 0 `).MatchString(snmp) {
		t.Errorf("%s has received denied datagrams: %v %s\n%s", w.Name(), err, stderr, snmp)
	}
}

// TestRefusedOperations refuses each transaction of each operation that adds or removes something.
func TestRefusedOperations(t *testing.T) {
	netlab.Require(t, "root", "go", "bash", "mount", "wg", "wg-quick")
	t.Parallel()
	for name, sweep := range map[string]func(*testing.T, *refusalLab){
		"attach":  refusedAttach,
		"allow":   refusedAllow,
		"plugins": refusedPlugins,
		"client":  refusedClient,
		"route":   refusedRoute,
		"expose":  refusedExpose,
	} {
		t.Run(name, func(t *testing.T) {
			l := newRefusalLab(t, netlab.HostOptions{})
			l.start(t)
			sweep(t, l)
		})
	}
}

func refusedAttach(t *testing.T, l *refusalLab) {
	w := l.workload(t, "subject", refusalSubject)
	c := change{
		add:    l.command("attach", "--allow", refusalWeb, w.addr+"/12", w.container),
		remove: l.command("detach", w.container),
		from:   l.web,
		to:     &w.addr,
		never:  []attempt{denied(l.stranger, w.addr+":80")},
	}
	defer l.stranger.keepsSending(t, w.addr+":9")()
	l.sweepAddition(t, c)
	l.sweepRemoval(t, c)

	// The next attempt need not wait for the router's own retry.
	l.returnsWithRules(t, l.workload(t, "early", "10.32.0.111"), func() { l.kernel.refuse(nil) })
	// After that retry, packets that the stale rules have admitted may still wait for the address to resolve.
	l.returnsWithRules(t, l.workload(t, "late", "10.32.0.112"), func() { l.recovers(t) })
	w.receivedNothing(t)
}

// returnsWithRules attaches a workload with access rules while stale rules still admit its address without any.
func (l *refusalLab) returnsWithRules(t *testing.T, w *workload, endRefusals func()) {
	t.Helper()
	l.kernel.refuse(nil)
	do(t, l.h, "attach", w.addr+"/12", w.container)
	l.kernel.refuse(nth(1, true))
	mustSay(t, "detach", l.command("detach", w.container)(), "not enforced yet")
	defer l.stranger.keepsSending(t, w.addr+":9")()
	mustSay(t, "attach", l.command("attach", "--allow", refusalWeb, w.addr+"/12", w.container)(), "was not attached")
	endRefusals()
	do(t, l.h, "attach", "--allow", refusalWeb, w.addr+"/12", w.container)
	holds(t, "attached again", allowed(l.web, w.addr+":80"), denied(l.stranger, w.addr+":80"))
	w.receivedNothing(t)
}

func refusedAllow(t *testing.T, l *refusalLab) {
	l.sweepRemoval(t, change{
		add:       l.command("attach", "--remove-allow", l.web.container),
		remove:    l.command("attach", "--allow", l.db.addr, l.web.container),
		from:      l.stranger,
		to:        &l.web.addr,
		restricts: true,
	})
}

func refusedPlugins(t *testing.T, l *refusalLab) {
	w := l.workload(t, "subject", refusalSubject)
	call := podCall(w.Workload)
	call.args += ";IP=" + w.addr
	cni := func(verb string) func() error {
		return func() error {
			if r := call.run(t, l.h, verb); r.Code != 0 {
				return errText(r.raw)
			}
			return nil
		}
	}
	// A plugin's removal does not wait for the firewall. Doctor reconciles, which keeps it out of the next round.
	settled := func(remove func() error) func() error {
		return func() error {
			defer l.h.Run(weft, "doctor")
			return remove()
		}
	}
	l.sweepAddition(t, change{add: cni("ADD"), remove: settled(cni("DEL")), from: l.web, to: &w.addr})

	nsid, stderr, err := l.h.Run("stat", "-L", "-c", "%d:%i", w.NetNSPath())
	if err != nil {
		t.Fatal(err, stderr)
	}
	nsid = strings.TrimSpace(nsid)
	const path = "/workloads/podman:subject:eth0"
	request, api := map[string]any{"network": "weft", "netns": w.NetNSPath(), "nsid": nsid, "ips": []string{w.addr}}, apiOf(l.h)
	l.sweepAddition(t, change{
		add:    func() error { return api("POST", path, request) },
		remove: settled(func() error { return api("DELETE", path, nil) }),
		from:   l.web,
		to:     &w.addr,
	})
}

func refusedClient(t *testing.T, l *refusalLab) {
	laptop := newDevice(t, newHosts(t, l.lab, netlab.HostOptions{}, "laptop")[0], l.h)
	serveSource(t, laptop.Host)
	address := "10.40.1.200"
	isUp := false
	add := func() error {
		config, stderr, err := l.h.Run(weft, "client", "add", "laptop", "--network", apartSubnet)
		if err != nil {
			return errors.New(stderr)
		}
		if isUp {
			laptop.wgQuick(t, "down", "laptop")
		}
		address, isUp = netip.MustParsePrefix(configValue(t, config, "Address")).Addr().String(), true
		laptop.up(t, "laptop", config)
		return nil
	}

	c := change{add: add, remove: l.command("client", "rm", "laptop"), from: l.apart, to: &address}
	l.sweepAddition(t, c)
	l.sweepRemoval(t, c)
}

func refusedRoute(t *testing.T, l *refusalLab) {
	newLAN(t, l.lab, l.h)
	c := change{
		add:       l.command("expose", "--route", lanPrefix),
		remove:    l.command("hide", "--route", lanPrefix),
		from:      l.web,
		to:        new(lanMachine),
		never:     []attempt{denied(l.apart, lanMachine+":80")},
		restricts: true,
	}
	l.sweepAddition(t, c)
	l.sweepRemoval(t, c)
}

func refusedExpose(t *testing.T, l *refusalLab) {
	serveSource(t, l.h)
	c := change{
		add:    l.command("expose", refusalSubject+"/12"),
		remove: l.command("hide"),
		from:   l.web,
		to:     new(refusalSubject),
	}
	l.sweepAddition(t, c)
	l.sweepRemoval(t, c)

	do(t, l.h, "expose", "--masquerade")
	l.kernel.refuse(nth(1, true))
	mustSay(t, "end masquerading", l.command("expose", "--masquerade=false")(), "not enforced yet")
	l.recovers(t)
	if rules := sh(t, l.h, "nft list chain inet weft forward"); strings.Contains(rules, "masqueraded") {
		t.Errorf("the host still masquerades:\n%s", rules)
	}
}

// TestRefusedLaunch refuses each transaction of a first launch.
func TestRefusedLaunch(t *testing.T) {
	l := newRefusalLab(t, netlab.HostOptions{})
	eachTransaction(t, "the launch", func(what string, refuse func([]byte) bool) int {
		l.kernel.refuse(refuse)
		l.launch(t)
		// The transactions that follow are not part of the launch.
		if !l.kernel.hasRefused() {
			l.kernel.refuse(nil)
		}

		err := l.attachAll()
		if err == nil {
			holds(t, what, l.running()...)
		} else {
			holds(t, what, l.forbidden()...)
			mustSay(t, what, err, "was not attached", refusedReason)
		}

		refused := l.recovers(t)
		if err != nil {
			if err := l.attachAll(); err != nil {
				t.Fatalf("%s: the next attempt: %v", what, err)
			}
			holds(t, what+": the next attempt", l.running()...)
		}
		do(t, l.h, "reset", "--force")
		return refused
	})
}

// TestRefusedResume refuses each transaction of a resume that finds the rules in place, and of one that finds none.
func TestRefusedResume(t *testing.T) {
	netlab.Require(t, "root", "nft")
	t.Parallel()
	for _, flush := range []bool{false, true} {
		t.Run(fmt.Sprint("flush=", flush), func(t *testing.T) {
			l := newRefusalLab(t, netlab.HostOptions{})
			l.start(t)
			other := newHosts(t, l.lab, netlab.HostOptions{}, "host2")[0]
			join(t, other, do(t, l.h, "token"), l.h.Addr().String())
			far := attachWorkload(t, other, "far")
			farAllowed, farDenied := allowed(far, l.web.addr+":80"), denied(far, l.db.addr+":80")
			holds(t, "before", l.running(farAllowed, farDenied)...)

			eachTransaction(t, "the resume", func(what string, refuse func([]byte) bool) int {
				killRouter(t, l.h)
				if flush {
					sh(t, l.h, "nft flush ruleset")
				}
				l.kernel.refuse(refuse)
				l.launch(t, "--resume")
				if !flush {
					holds(t, what, l.running(farAllowed, farDenied)...)
					return l.recovers(t)
				}

				holds(t, what, l.forbidden(farDenied)...)
				if !strings.Contains(sh(t, l.h, "nft list chains bridge"), "between-ports") {
					isLowered(t, l.h)
				}
				refused := l.recovers(t)
				holds(t, what+": afterwards", allowed(l.web, l.db.addr+":80"), farAllowed)
				return refused
			})
		})
	}
}

func isLowered(t *testing.T, h *netlab.Host) {
	t.Helper()
	const script = "ip -o link show up | grep -E ' weft(wg)?:' || grep -v ^0 /proc/sys/net/ipv4/conf/weft*/forwarding || true"
	if left := sh(t, h, script); left != "" {
		t.Fatalf("without rules, an interface is up or forwards:\n%s", left)
	}
	statusWarns(t, h, "its bridge and tunnel are down")
}

// TestRefusedFeatures refuses the rules of one feature at a time, as a kernel does that lacks its module.
func TestRefusedFeatures(t *testing.T) {
	netlab.Require(t, "root", "nft")
	l := newRefusalLab(t, netlab.HostOptions{})
	l.start(t, "--node")
	other := newHosts(t, l.lab, netlab.HostOptions{}, "host2")[0]
	join(t, other, do(t, l.h, "token"), l.h.Addr().String())
	subject := l.workload(t, "subject", refusalSubject)
	attaches := func(what string) {
		t.Helper()
		do(t, l.h, "attach", "--label", "weft.balance=subject", subject.addr+"/12", subject.container)
		holds(t, what, l.running(allowed(l.web, subject.addr+":80"))...)
		do(t, l.h, "detach", subject.container)
	}

	l.kernel.refuse(mentioning("weft-services"))
	attaches("without virtual IPs")
	l.recovers(t)

	// A stored route meets a kernel that refuses it.
	newLAN(t, l.lab, l.h)
	do(t, l.h, "expose", "--route", lanPrefix)
	advertised := func(want bool) {
		t.Helper()
		eventually(t, 30*time.Second, fmt.Sprint("the route is advertised: ", want), func() error {
			if out := do(t, other, "status", "routes"); strings.Contains(out, lanPrefix) != want {
				return errText(out)
			}
			return nil
		})
	}
	advertised(true)

	killRouter(t, l.h)
	sh(t, l.h, "nft flush ruleset")
	l.kernel.refuse(mentioning("export-nat"))
	l.launch(t, "--resume", "--node")
	advertised(false)
	attaches("without the route")
	if out, _, err := l.h.Run(weft, "doctor"); err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), "are left out") {
		t.Errorf("doctor does not report the route: %v\n%s", err, out)
	}

	l.recovers(t)
	advertised(true)

	// The policy selects a running pod and a new one.
	selected := l.workload(t, "selected", "10.32.0.111")
	l.kernel.refuse(mentioning("weft-policy"))
	policy := fmt.Appendf(nil, `{"Pods": [{"Addr": %q, "Ingress": "none"}, {"Addr": %q, "Ingress": "none"}],
		"Filters": {"none": {}}}`, l.stranger.addr, selected.addr)
	if err := l.h.WriteFile("/run/weft/network-policy.json", policy, 0o600); err != nil {
		t.Fatal(err)
	}
	mustSay(t, "apply the policy", apiOf(l.h)("POST", "/network-policy", nil), "changes to network policies are not enforced")
	attachSelected := l.command("attach", selected.addr+"/12", selected.container)
	defer l.web.keepsSending(t, selected.addr+":9")()
	mustSay(t, "attach a selected pod", attachSelected(), "was not attached", "weft-policy")
	attaches("without the policy")
	holds(t, "the running pod", allowed(l.web, l.stranger.addr+":80"))

	l.recovers(t)
	if err := attachSelected(); err != nil {
		t.Fatal(err)
	}
	holds(t, "with the policy", l.running(denied(l.web, l.stranger.addr+":80"), denied(l.web, selected.addr+":80"))...)
	selected.receivedNothing(t)
}

// TestRefusedDockerStart checks that containers start disconnected, and are connected once the kernel accepts their rules.
//
//weft:stage any-docker
func TestRefusedDockerStart(t *testing.T) {
	netlab.Require(t, "root", "docker")
	l := newRefusalLab(t, netlab.HostOptions{Docker: true})
	if err := l.h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	l.start(t)

	l.kernel.refuse(nth(1, true))
	var disconnected, connected []attempt
	// The second container finds the rules refused already.
	for _, name := range []string{"first", "second"} {
		sh(t, l.h, "docker run -d --network weft --label weft.allow="+refusalWeb+" --name "+name+" busybox httpd -f")
		at := strings.TrimSpace(sh(t, l.h, "docker inspect -f '{{.NetworkSettings.Networks.weft.IPAddress}}' "+name)) + ":80"
		disconnected = append(disconnected, denied(l.web, at), denied(l.stranger, at))
		connected = append(connected, allowed(l.web, at), denied(l.stranger, at))
	}
	holds(t, "refused", l.running(disconnected...)...)
	statusWarns(t, l.h, "they are disconnected: first, second")

	l.recovers(t)
	holds(t, "accepted", l.running(connected...)...)
}
