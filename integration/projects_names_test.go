package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// A short name means the project's own container, at its address on the network from which Docker would answer.
//
//weft:stage any-docker
func TestShortNames(t *testing.T) {
	netlab.Require(t, "root", "docker")
	testShortNames(t, networkHosts(t, newLab(t), "host1")[0])
}

//weft:stage failures
func TestShortNamesOnOldDocker(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "old-docker")
	hs := newHosts(t, newLab(t), netlab.HostOptions{Docker: true, OldDocker: true}, "host1")
	testShortNames(t, withNetwork(t, hs)[0])
}

// shortNameCase expects that a client resolves db only to the address of server on a network.
type shortNameCase struct{ client, server, network string }

func testShortNames(t *testing.T, h *netlab.Host) {
	cases := slices.Concat(projectCases(t, h), orderCases(t, h, "bridge"), orderCases(t, h, "weft"))
	checkAll := func(when string) {
		t.Helper()
		for _, c := range cases {
			eventually(t, time.Minute, fmt.Sprintf("%s: %+v", when, c), func() error { return c.check(h) })
		}
	}

	checkAll("at first")
	if out := healthy(t, h, "shop-app"); strings.Contains(out, "NAME.NETWORK") {
		t.Errorf("doctor warns about a name that means the project's own container:\n%s", out)
	}

	// Docker starts the containers before it serves its API, so weft gets no event for them.
	killAndClear(t, h)
	do(t, h, "launch", "--resume")
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}
	checkAll("after a reboot")
}

// projectCases starts two projects whose own db is on the network that is least likely to be theirs.
func projectCases(t *testing.T, h *netlab.Host) []shortNameCase {
	docker(t, h, "network", "create", "shop_proxy")
	docker(t, h, "network", "create", "external")
	createNetwork(t, h, "blog_default")
	createNetwork(t, h, "private")
	startInProject(t, h, "other", "other-db", "--alias=db shop_proxy", "--alias=db blog_default")
	startInProject(t, h, "shop", "shop-db", "--alias=db private")
	startInProject(t, h, "shop", "shop-app", "shop_proxy", "blog_default", "private")
	startInProject(t, h, "blog", "blog-db", "--alias=db external")
	startInProject(t, h, "blog", "blog-app", "blog_default", "external")
	return []shortNameCase{{"shop-app", "shop-db", "private"}, {"blog-app", "blog-db", "external"}}
}

// orderCases starts a db that shares three networks with each client. The expectations are the same for both drivers.
func orderCases(t *testing.T, h *netlab.Host, driver string) []shortNameCase {
	create := func(suffix string, flags ...string) string {
		name := driver + "-" + suffix
		if driver == "weft" {
			createNetwork(t, h, append(flags, name)...)
		} else {
			docker(t, h, slices.Concat([]string{"network", "create"}, flags, []string{name})...)
		}
		return name
	}

	internal, first, second := create("a", "--internal"), create("b"), create("c")
	db, byName := driver+"-db", driver+"-by-name"
	startInProject(t, h, driver, db, "--alias=db "+second, "--alias=db "+internal, "--alias=db "+first)
	startInProject(t, h, driver, byName, second, internal, first)
	cases := []shortNameCase{{byName, db, first}}
	// Docker before 28 lacks gw-priority, and chooses no IPv6 subnet.
	if dockerMajor(t, h) < 28 {
		return cases
	}

	dualStack := create("d", "--ipv6")
	byPriority := driver + "-by-priority"
	byIPv6 := driver + "-by-ipv6"
	docker(t, h, "network", "connect", "--alias=db", dualStack, db)
	startInProject(t, h, driver, byPriority, first, "--gw-priority=1 "+second, dualStack)
	startInProject(t, h, driver, byIPv6, first, dualStack, second)
	return append(cases, shortNameCase{byPriority, db, second}, shortNameCase{byIPv6, db, dualStack})
}

// startInProject starts a container with Compose's label. Each network is given as to `docker network connect`.
func startInProject(t *testing.T, h *netlab.Host, project, name string, networks ...string) {
	t.Helper()
	script := fmt.Sprintf("docker create --name %s --restart always --stop-timeout 0 -l com.docker.compose.project=%s "+
		"busybox sleep 1d\ndocker network disconnect bridge %[1]s\n", name, project)
	for _, network := range networks {
		script += "docker network connect " + network + " " + name + "\n"
	}
	sh(t, h, script+"docker start "+name)
}

func (c shortNameCase) check(h *netlab.Host) error {
	want, err := h.Docker("inspect", "-f", `{{(index .NetworkSettings.Networks "`+c.network+`").IPAddress}}`, c.server)
	if err != nil {
		return err
	}
	out, err := h.Docker("exec", c.client, "nslookup", "-type=a", "db.")
	if err != nil {
		return err
	}
	_, answer, _ := strings.Cut(out, "Name:")
	if got, want := strings.Join(strings.Fields(answer), " "), "db Address: "+strings.TrimSpace(want); got != want {
		return fmt.Errorf("got %q, want %q", got, want)
	}
	return nil
}
