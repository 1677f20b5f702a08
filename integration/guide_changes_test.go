package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
)

// TestGuideEnlargeNetwork fills a network, and follows docs/reference/docker.md to a larger subnet. It also checks
// what that page says about --gateway.
//
//weft:stage quick-start
func TestGuideEnlargeNetwork(t *testing.T) {
	testenv.Long(t)
	hs := networkHosts(t, newLab(t), "host1", "host2")
	const create = "docker network create -d weft --ipam-driver weft --internal shop "
	const run = "docker run -d --stop-signal KILL --network shop "

	// The subnet has two addresses, so one container gets that of the gateway.
	for _, h := range hs {
		on(t, h, create+"--subnet 10.40.0.0/30 --gateway 10.40.0.1")
		on(t, h, run+"--name db --network-alias "+h.Name()+"-db -v /data busybox httpd -f -h /data")
		on(t, h, "docker exec db sh -c 'echo rows >/data/index.html'")
	}
	says(t, hs[0], 30*time.Second, []string{"containers"}, "10.40.0.1 ", "10.40.0.2 ")

	for _, h := range hs {
		on(t, h, "docker stop db; docker network rm shop")
	}
	for _, h := range hs {
		on(t, h, create+"--subnet 10.41.0.0/24 --gateway 10.41.0.1 --aux-address gateway=10.41.0.1")
		followHint(t, h, "weft doctor", "stopped container db cannot start", "docker network disconnect")
		on(t, h, "docker start db")
	}

	on(t, hs[0], run+"--name web busybox sleep 600")
	says(t, hs[0], 30*time.Second, []string{"dns-lookup", "host2-db"}, "10.41.0.")
	on(t, hs[0], "docker exec web wget -qO- http://host2-db | grep rows")
	if out := do(t, hs[0], "containers"); strings.Count(out, "10.41.0.") != 3 || strings.Contains(out, "10.41.0.1 ") {
		t.Errorf("want three containers in the new subnet, and none with the auxiliary address:\n%s", out)
	}
}

// TestGuideRenameHost follows docs/operations.md.
//
//weft:stage quick-start
func TestGuideRenameHost(t *testing.T) {
	testenv.Long(t)
	hs := networkHosts(t, newLab(t), "host1", "host2")
	command := quoted(t, section(t, "docs/operations.md", "Rename a host"), "`weft (set --nickname) NAME`")

	do(t, hs[1], append(strings.Fields(command), "attic")...)
	if out := says(t, hs[0], 30*time.Second, []string{"hosts"}, "attic"); strings.Contains(out, "host2") {
		t.Errorf("the old name is still listed:\n%s", out)
	}
}
