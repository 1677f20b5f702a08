package integration

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// The user chooses a --subnet inside the assigned subnet of a network that only one host has.
func TestNestedSubnet(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	createNetwork(t, hs[0], "wiki")
	wiki, outer := serveOn(t, hs[0], "wiki", "wiki")
	first := netip.MustParseAddr(wiki.addr).As4()
	first[2], first[3] = first[2]^1, 0
	nested := netip.PrefixFrom(netip.AddrFrom4(first), 24)
	for _, h := range hs {
		createNetwork(t, h, "--subnet", nested.String(), "lan")
	}

	web, _ := serveOn(t, hs[0], "lan", "web")
	db, _ := serveOn(t, hs[1], "lan", "db")
	fetches(t, web, "db")
	fetches(t, db, "web")
	says(t, hs[1], 10*time.Second, []string{"doctor", "db", "web:80"}, "is allowed")
	isApart := func(from, to *container) {
		t.Helper()
		if out, err := from.exec("timeout", "1", "wget", "-qO-", "http://"+to.addr); err == nil {
			t.Errorf("%s reaches %s: %s", from.name, to.name, out)
		}
	}
	isApart(wiki, db)

	inside := fmt.Sprintf("ip:%v/%d", netip.AddrFrom4([4]byte{first[0], first[1], first[2], 77}), outer.Bits())
	do(t, hs[0], "attach", inside, "wiki")
	cutOff := fmt.Sprintf("the network lan (%v) is cut off from host2", nested)
	statusWarns(t, hs[0], cutOff)
	finds(t, hs[0], nil, "host1", "mesh", cutOff, "create it again")
	isApart(wiki, db)
	for _, h := range hs {
		finds(t, h, []string{web.addr, db.addr + ":80"}, "host2", "access", "is denied: host1 exchanges no", "weft status")
		finds(t, h, []string{db.addr, web.addr + ":80"}, "host1", "access", "is denied: host1 exchanges no", "weft status")
	}

	do(t, hs[0], "detach", inside, "wiki")
	fetches(t, web, "db")
}

// fetches waits until a container gets the page of a server that serveOn has started.
func fetches(t *testing.T, from *container, name string) {
	t.Helper()
	eventually(t, 20*time.Second, from.name+" reaches "+name, func() error {
		if out, err := from.exec("timeout", "2", "wget", "-qO-", "http://"+name); !strings.Contains(out, marker) {
			return fmt.Errorf("%q: %w", out, err)
		}
		return nil
	})
}

// A deploy tool has created a bridge where the network was missing, and uses one container name on all hosts.
func TestBridgeWithNetworkName(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	h := hs[1]
	customize(t, h)
	createNetwork(t, hs[0], "kamal")
	serveOn(t, hs[0], "kamal", "db")
	serveOn(t, hs[0], "kamal", "proxy")
	docker(t, h, "network", "create", "kamal")
	app, _ := serveOn(t, h, "kamal", "app")
	docker(t, h, "create", "--name", "proxy", "--network", "kamal", "--network-alias", "edge", "busybox", "sleep", "1000")
	says(t, h, 20*time.Second, []string{"containers"}, "proxy")

	for _, name := range []string{"app", "proxy"} {
		finds(t, h, []string{name}, "host2", "networks", "not connected to the weft network kamal of host1", "docker network rm")
	}
	// The bridge may be a deliberate copy, so it must fail no monitor.
	if out := healthy(t, h); !strings.Contains(out, "??  bridges    kamal is a Docker bridge here") {
		t.Errorf("plain doctor has no line for information about the bridge:\n%s", out)
	}
	if out := do(t, h, "status"); strings.Contains(out, "kamal") {
		t.Errorf("status reports the bridge:\n%s", out)
	}

	followHint(t, h, "weft doctor app", "is on the bridge kamal", "docker network disconnect")
	fetches(t, app, "db")
	docker(t, h, "start", "proxy")
	says(t, hs[0], 20*time.Second, []string{"status", "dns"}, "edge")
}

// Docker 20.10 accepts a second network of one name through its API.
func TestDuplicateNetworks(t *testing.T) {
	netlab.Require(t, "root", "curl")
	needDebianDocker(t, "bookworm")
	h := withNetwork(t, newHosts(t, newLab(t), netlab.HostOptions{Docker: true, DockerSuite: "bookworm"}, "host1"))[0]
	customize(t, h)

	duplicate := func(name, subnet string) (id string) {
		t.Helper()
		out := sh(t, h, fmt.Sprintf(`curl -sS --unix-socket /var/run/docker.sock -H 'Content-Type: application/json' `+
			`-d '{"Name": %q, "Driver": "weft", "IPAM": {"Driver": "weft", "Config": [{"Subnet": %q}]}}' `+
			`http://docker/v1.41/networks/create`, name, subnet))
		return quoted(t, out, `"Id":"(\w{12})`)
	}
	remains := func(want string) {
		t.Helper()
		eventually(t, 30*time.Second, "one network weft remains", func() error {
			if ids := docker(t, h, "network", "ls", "-q", "-f", "name=^weft$"); len(ids) != 12 || !strings.HasPrefix(ids, want) {
				return errText(ids)
			}
			return nil
		})
	}

	duplicate("weft", "10.32.0.0/12")
	remains("")
	web, _ := serveOn(t, h, "weft", "web")
	original := docker(t, h, "network", "ls", "-q", "-f", "name=^weft$")

	docker(t, h, "stop", "web")
	duplicate("weft", "10.32.0.0/12")
	remains(original)
	docker(t, h, "start", "web")
	serveOn(t, h, "weft", "db")
	fetches(t, web, "db")

	// weft has created neither of these.
	createNetwork(t, h, "--subnet", "10.33.0.0/24", "shop")
	shop := docker(t, h, "network", "ls", "-q", "-f", "name=shop")
	for name, ids := range map[string][2]string{
		"shop": {shop, duplicate("shop", "10.33.0.0/24")},
		"weft": {original, duplicate("weft", "10.34.0.0/24")},
	} {
		problem := "2 networks named " + name
		both := fmt.Sprintf("%s, so it refuses that name as ambiguous: %s, %s", problem, min(ids[0], ids[1]), max(ids[0], ids[1]))
		statusWarns(t, h, both)
		finds(t, h, nil, "host1", "mesh", both, "docker network rm")
		runHint(t, h, strings.ReplaceAll(hintFor(t, h, "weft status", problem, "docker network rm"), "ID", ids[1]))
		stopsReporting(t, h, "weft status", problem)
	}
}
