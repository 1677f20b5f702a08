package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestPodmanThroughExit checks that Podman's containers use an exit node, and that doctor reports what bypasses it.
//
//weft:stage failures
func TestPodmanThroughExit(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "busybox", "dig", "dnsmasq")
	condaBin(t, "podman")
	l := newRentedLab(t)
	l.serveNames(t)
	l.launch(t)
	engine := newPodman(t, l.Lab, l.home)
	engine.must("network create -d weft --label weft.named=true --internal mail")
	engine.must("run -d --name smtp --network mail --dns " + strangerAddr + " BUSYBOX sleep 1d")

	const connect = " busybox nc -w 2 " + strangerAddr + " 80"
	usesExit := func() {
		t.Helper()
		eventually(t, time.Minute, "the container uses the exit", func() error {
			if out, _ := engine.try("exec smtp" + connect); !strings.HasPrefix(out, rentedPublicAddr) {
				return errText(out)
			}
			return nil
		})
	}
	prints := func(command, want string) {
		t.Helper()
		if out := engine.must(command); !strings.Contains(out, want) {
			t.Errorf("podman %s prints %q, want %s", command, out, want)
		}
	}

	// The exit needs both hosts' consent. It then serves a running container, and a new one from its first packet.
	do(t, l.rented, "expose", "--route", "0.0.0.0/0", "--network", "mail")
	showsRoute(t, l.home, "0.0.0.0/0 refused")
	engine.refuses("exec smtp"+connect, "unreachable")
	do(t, l.home, "set", "--accept-exit=mail")
	usesExit()
	prints("run --rm --network mail BUSYBOX"+connect, rentedPublicAddr)

	// Neither a crash, a stop nor a withdrawal opens the home uplink.
	killRouter(t, l.home)
	usesExit()
	do(t, l.home, "launch", "--resume")
	do(t, l.home, "stop")
	engine.refuses("exec smtp"+connect, "nc: ")
	do(t, l.home, "launch", "--resume")
	usesExit()

	do(t, l.rented, "hide", "--route", "0.0.0.0/0")
	showsRoute(t, l.home, "no exit node serves")
	engine.refuses("exec smtp"+connect, "nc: ")
	do(t, l.rented, "expose", "--route", "0.0.0.0/0", "--network", "mail")
	usesExit()

	// A container's own resolv.conf sends its queries through the exit.
	const resolve = " busybox nslookup -type=mx example.org"
	do(t, l.home, "set", "--dns-upstream", strangerAddr)
	usesExit()
	on(t, l.home, "echo nameserver "+strangerAddr+" >/run/public.conf")
	prints("run --rm --network mail -v /run/public.conf:/etc/resolv.conf:ro BUSYBOX"+resolve, "mx.example.org")
	if l.usedHomeUplink(t) {
		t.Error("the home server has sent packets outside the tunnel")
	}

	// Podman ignores --dns, so the router forwards the queries of other containers from the home address.
	prints("exec smtp"+resolve, "mx.example.org")
	if !l.usedHomeUplink(t) {
		t.Error("the query has not used the home uplink, so doctor's note is wrong")
	}
	if out := do(t, l.home, "doctor"); !strings.Contains(unwrapped(out), "its DNS queries leave from this host") {
		t.Errorf("doctor does not mention the queries:\n%s", out)
	}

	// The warning about -p advises a way to publish the port that keeps the exit.
	const server = " --network mail BUSYBOX httpd -f -h /www"
	publish := quoted(t, engine.must("run --rm -p 18080:80 --network mail BUSYBOX sleep 0"), "exit node.* use `(.*?)`")
	engine.must("run -d --name web" + server)
	runHint(t, l.home, publish+" 18080:web.mail:80")
	answers(t, l.nat, "^hello$", "busybox", "wget", "-qO-", "http://"+l.home.Addr().String()+":18080")
	prints("exec web"+connect, rentedPublicAddr)

	// A bridge takes precedence, in whichever order netavark sets up the networks.
	for range 4 {
		prints("run --rm --network podman,mail BUSYBOX"+connect, homePublicAddr)
	}
	engine.must("network connect podman smtp")
	answers(t, l.home, "container smtp has another default route", weft, "doctor")
	engine.must("network disconnect podman smtp")
	stopsReporting(t, l.home, "weft doctor", "another default route")
	usesExit()
}
