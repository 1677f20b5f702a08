package integration

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// `weft ping` reports the path to a host, and whether the host replies.
func TestPing(t *testing.T) {
	netlab.Require(t, "root", "nft")
	lab := newLab(t)
	hub := newHosts(t, lab, netlab.HostOptions{}, "hub")[0]
	ada := behindNAT(t, lab, 1, "ada", "masquerade fully-random")
	bob := behindNAT(t, lab, 2, "bob", "masquerade fully-random")
	launchMesh(t, []*netlab.Host{hub, ada, bob})
	b := attachWorkload(t, bob, "b")
	waitPeers(t, hub, ada, bob)
	resolves(t, ada, 10*time.Second, "b.weft.local", b.addr)
	matches := func(out, want string) {
		t.Helper()
		if !regexp.MustCompile(`(?m)` + want).MatchString(out) {
			t.Errorf("%s is not in\n%s", want, out)
		}
	}

	matches(do(t, ada, "ping", "-c", "1", "hub"), `^seq=1 rtt=[0-9.]+ms direct `+regexp.QuoteMeta(hub.Addr().String())+`:6783$`)
	out := do(t, ada, "ping", "-c", "2", "b")
	matches(out, `^b runs on .*\(bob\)$`)
	matches(out, `^seq=2 rtt=[0-9.]+ms via hub$`)
	matches(out, `^2 sent, 0 lost, min/median/max `)
	matches(do(t, ada, "status", "connections"), `^.* via hub +established encrypted +relay  .*\(bob\) mtu=\d+ rtt=[0-9.]+ms loss=\d+% \(no answer from .*10\.99\.2\.2:6783`)

	// The lab's second host is ada's NAT gateway.
	if err := lab.Impair(lab.Hosts()[1], hub, netlab.Impairment{Loss: 0.3}); err != nil {
		t.Fatal(err)
	}
	matches(do(t, ada, "status", "connections"), `\(hub\) .* loss=[1-9]`)
	if err := lab.Heal(lab.Hosts()[1], hub); err != nil {
		t.Fatal(err)
	}

	out, stderr, err := ada.Run("timeout", "--preserve-status", "--signal", "INT", "3", weft, "ping", "hub")
	if err != nil || !strings.Contains(out, " sent, 0 lost, ") {
		t.Errorf("interrupted weft ping: %v; want success and a summary without loss:\n%s%s", err, out, stderr)
	}
	refused(t, ada, []string{"ping", "ada"}, "on this host")
	refused(t, ada, []string{"ping", "nobody"}, "nobody")

	if err := hub.Kill(); err != nil {
		t.Fatal(err)
	}
	if stdout, _, err := ada.Run(weft, "ping", "-c", "1", "hub"); exitCode(err) != 1 || !strings.Contains(stdout, "1 sent, 1 lost") {
		t.Errorf("weft ping to a dead host: %v; want exit code 1 and one lost ping:\n%s", err, stdout)
	}
}
