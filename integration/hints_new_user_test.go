package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// Doctor passes with a port that has no backend and with a stopped host's service. The manual's check fails.
func TestHintsForWhatIsDown(t *testing.T) {
	netlab.Require(t, "root", "dig")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs, "--no-port-mapping")
	h := hs[0]
	customize(t, h)
	check := quoted(t, section(t, "docs/metrics.md", "Check for services that are down"), `(weft doctor --strict)`)
	onlyCheckFails := func() {
		t.Helper()
		healthy(t, h)
		if out, err := outputOf(h, check); err == nil || !strings.Contains(out, "  --  ") {
			t.Errorf("%s: got %q, %v; want it to fail", check, out, err)
		}
	}

	attachWorkload(t, hs[1], "db")
	// The name of an exposed host is not a service.
	do(t, hs[1], "expose", "-h", "host2")
	says(t, h, 30*time.Second, []string{"status", "dns"}, "weft:expose")

	flag := hintFor(t, h, "weft expose 8080:bd:80", "did you mean", "--publish")
	runHint(t, h, "weft expose "+strings.TrimSuffix(flag, "?"))
	says(t, h, 30*time.Second, []string{"status"}, "NoBackend: no container is named bd")
	onlyCheckFails()
	says(t, hs[1], 30*time.Second, []string{"doctor", "host1"}, "--  ports")
	followHint(t, h, "weft doctor", "port 8080 has no backend", "weft hide")
	runHint(t, h, check)

	do(t, hs[1], "stop")
	says(t, h, 30*time.Second, []string{"doctor"}, "host2 is stopped; db has no replica")
	onlyCheckFails()
}

// A host is replaced by one with the same nickname.
//
//weft:stage hints
func TestHintForSharedNickname(t *testing.T) {
	testenv.Long(t)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2", "host3", "replacement")
	launchMesh(t, hs[:3], "--no-port-mapping")
	h := hs[0]
	customize(t, h)
	do(t, hs[1], "prime")
	do(t, hs[2], "prime")
	says(t, h, time.Minute, []string{"report", "-f", "voters: {{len .IPAM.Electors}}"}, "voters: 3")

	runHint(t, hs[3], "weft launch --nickname host2 "+do(t, h, "token"))
	do(t, hs[1], "stop")
	command := hintFor(t, h, "weft rmpeer host2", "2 hosts have the nickname", "weft rmpeer")
	if advised := hintFor(t, h, "weft doctor", "its old identity", "weft rmpeer"); advised != command {
		t.Errorf("doctor advises %q, want %q", advised, command)
	}
	eventually(t, 3*time.Minute, "the host has been down long enough for "+command, func() error {
		if out, err := outputOf(h, command); err != nil {
			return errText(out)
		}
		return nil
	})
	stopsReporting(t, h, "weft doctor", "its old identity")
	hintFor(t, h, "weft rmpeer host2", "is alive", "weft reset")

	// The alternative to `weft rm` works too, because a removal can be repeated.
	id := strings.TrimPrefix(command, "weft rmpeer ")
	runHint(t, h, strings.Replace(hintFor(t, h, "weft rm", "hint:", "weft rmpeer"), "HOST", id, 1))
}

func TestHintsForVerbsOfOtherTools(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	verb := func(name, start, fixed string, fill ...string) hintCase {
		return hintCase{name: name, check: "weft " + name, problem: "hint:", start: start, fill: fill, fixed: fixed}
	}

	followHints(t, hs[0], verb("init", "weft launch", "weft set --nickname saved-name"))
	customize(t, hs[0])
	followHints(t, hs[0],
		verb("down", "weft stop", "! weft status 2>/dev/null"),
		verb("up", "weft start", "weft status | grep saved-name"),
		verb("node ls", "weft hosts", "true"),
		verb("ls", "weft hosts", "true", ",", " &&", " or ", " && "),
		verb("ip", "weft ps", "true"),
		verb("netcheck", "weft doctor", "true"),
		verb("serve", "weft expose", "weft status | grep Imported", "NAME:PORT", "db:5432"),
		verb("publish", "weft expose", "weft status | grep Published.*db:5432", "PORT:NAME:PORT", "8080:db:5432"),
	)

	followHints(t, hs[1],
		verb("join", "weft launch --token-file -", "weft hosts | grep 'saved-name *up'",
			"weft launch", "echo "+do(t, hs[0], "token")+" | weft launch"),
		verb("leave", "weft reset", "! ip link show weft"),
	)
}

// A host, a client and Docker containers join the network of a database on another host.
//
//weft:stage hints any-docker
func TestHintsForJoiningANetwork(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "busybox")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	h, other := hs[0], hs[1]
	customize(t, h)
	run := func(name, network string) string {
		return fmt.Sprintf("docker run -d --stop-timeout 0 --name %s --network %s busybox sleep 1000", name, network)
	}
	const create = "docker network create -d weft --ipam-driver weft shop"
	const addClient = "weft client add laptop --endpoint 192.0.2.1"
	const apart = "different subnets"
	const pingDB = "ping -c1 -W1 $(weft dns-lookup db)"

	if out, err := outputOf(h, "weft expose"); err != nil || strings.Contains(out, "hint") {
		t.Errorf("without other networks: %v\n%s", err, out)
	}

	runHint(t, other, create+" && "+run("db", "shop"))
	box := "netns:" + boxOn(t, other)
	do(t, other, "attach", "net:10.33.0.0/24", box)
	do(t, other, "dns-add", box, "-h", "box.weft.local")

	followHints(t, h, hintCase{
		name:    "expose",
		check:   "weft expose 2>&1 >/dev/null",
		problem: "this host is not on shop",
		start:   "weft expose",
		fill:    []string{"NETWORK", "shop"},
		fixed:   "weft expose && " + pingDB,
	}, hintCase{
		name:    "doctor for a host",
		setup:   "weft hide net:shop",
		check:   "weft doctor host1 db:80",
		problem: apart,
		start:   "weft expose",
	}, hintCase{
		name:    "doctor for a client",
		setup:   addClient,
		check:   "weft doctor laptop db:80",
		problem: apart,
		start:   "weft client rm",
		fill:    []string{"NAME", "laptop"},
	}, hintCase{
		name:    "doctor for a subnet without a name",
		setup:   run("app", "weft"),
		check:   "weft doctor app box:80",
		problem: apart,
		start:   "weft attach",
		fixed:   "docker exec app ping -c1 -W1 box.weft.local",
	})

	do(t, h, "client", "rm", "laptop")
	hint := said(t, h, addClient+" 2>&1 >/dev/null")
	flag := strings.Replace(commandIn(hint, "--network"), "NETWORK", "shop", 1)
	runHint(t, h, commandIn(hint, "weft client rm")+" && "+addClient+" "+flag)
	for _, target := range []string{"db:80", "app:80"} {
		says(t, h, 30*time.Second, []string{"doctor", "laptop", target}, "is allowed")
	}

	// The other host learns from this one that the sources are Docker containers.
	runHint(t, h, create+" && "+run("attached", "bridge")+" && weft attach attached")
	for _, name := range []string{"app", "attached"} {
		runHint(t, h, hintFor(t, other, "weft doctor "+name+" db:80", "on host1, run", "docker network connect"))
		says(t, other, 30*time.Second, []string{"doctor", name, "db:80"}, "is allowed")
		runHint(t, h, "docker exec "+name+" ping -c1 -w20 $(weft dns-lookup db)")
	}
}
