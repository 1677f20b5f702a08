package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// standInImages creates the images that the examples name. Each is a web server, and my-db also listens
// on the ports that the examples allow.
const standInImages = `id=$(docker create busybox sh -c \
	'echo "<title>Welcome to nginx!</title>" >/tmp/index.html; exec httpd -f -h /tmp')
docker commit $id my-api
docker commit --change 'CMD httpd -p 22; httpd -p 5432; exec httpd -f -h /tmp' $id my-db
docker commit --change 'EXPOSE 80' $id nginx
docker rm $id`

// exampleHosts returns Docker hosts for the manual's examples. weft has not been launched on them.
func exampleHosts(t *testing.T, names ...string) []guideHost {
	t.Helper()
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	hs := guideHosts(t, "examples", newHosts(t, lab, netlab.HostOptions{Docker: true}, names...)...)
	for _, h := range hs {
		on(t, h, standInImages)
	}
	return hs
}

// TestManualContainers replays the examples that create a mesh, connect containers and balance load.
func TestManualContainers(t *testing.T) {
	hs := exampleHosts(t, "host1", "host2")
	removeContainers := func() {
		for _, h := range hs {
			on(t, h, "docker ps -aq | xargs -r docker rm -f")
		}
	}

	replay(t, hs, "docs/install.md", "Create and join a mesh")
	replay(t, hs, "docs/install.md", "Change a setting")

	const page = "docs/containers.md"
	replay(t, hs, page, "Run a container")
	replay(t, hs, page, "Docker networks")
	replay(t, hs, "docs/reference/docker.md", "The second interface")
	replay(t, hs, "docs/reference/docker.md", "Attach a container manually")

	removeContainers()
	replay(t, hs, "docs/load-balancing.md", "Load balancing")
	removeContainers()
	replay(t, hs, "docs/load-balancing.md", "Virtual IPs")
}

// TestManualDoctor replays the examples of access rules, and then causes the faults of the troubleshooting guide.
func TestManualDoctor(t *testing.T) {
	// A test host keeps its state in RAM, which doctor would report. The manual's host has a disk.
	stateDir := t.TempDir()
	hs := exampleHosts(t, "host1", "host2")
	on(t, hs[0], "chmod 700 "+stateDir+"; mkdir -p /var/lib/weft; mount --bind "+stateDir+" /var/lib/weft")
	launchMesh(t, []*netlab.Host{hs[0].Host, hs[1].Host})

	const access = "docs/access.md"
	replay(t, hs, access, "Find out who connects")
	replay(t, hs, access, "Paste the label")
	replay(t, hs, access, "List denied connections")
	on(t, hs[1], "docker rm -f files")
	replay(t, hs, access, "Check a connection")
	replay(t, hs, access, "Add a client without a restart")
	on(t, hs[0], "docker rm -f reports")

	const page = "docs/troubleshooting.md"
	on(t, hs[0], `docker run -d --network weft --name web my-api
		nft add table inet filter
		nft add chain inet filter forward '{ type filter hook forward priority 0; policy drop; }'`)
	replay(t, hs, page, "Read doctor's report")
	on(t, hs[0], quoted(t, section(t, page, "Read doctor's report"), "try: (.*)"))
	replay(t, hs, page, "A name does not resolve")
	replay(t, hs, page, "A container cannot reach another")
	on(t, hs[0], "nft delete table inet filter")

	on(t, hs[1], "docker run -d --network weft --name deaf --sysctl net.ipv4.icmp_echo_ignore_all=1 my-api")
	replay(t, hs, page, "Probes are not answered")
	on(t, hs[1], "docker rm -f deaf")
	replay(t, hs, page, "A container cannot reach the internet")
	replay(t, hs, page, "Floating addresses")
	on(t, hs[0], "weft client add laptop")
	replay(t, hs, page, "A WireGuard client does not connect")
	t.Run("recipes", func(t *testing.T) { testTrafficRecipes(t, hs) })
}

// testTrafficRecipes runs the manual's recipes while a container keeps fetching a page from another host.
func testTrafficRecipes(t *testing.T, hs []guideHost) {
	netlab.Require(t, "iftop", "tcpdump", "nsenter")
	on(t, hs[1], "docker run -d --network weft --name files nginx")
	on(t, hs[0], "docker run -d --network weft --name worker busybox sh -c 'while sleep 0.1; do wget -qO- http://files; done'")
	worker := inspect(t, hs[0].Host, "worker").ipv4

	recipes := section(t, "docs/troubleshooting.md", "Find and capture a container's traffic")
	steps := transcript(recipes)
	wanted := []string{worker, "worker", "Welcome to nginx", "Welcome to nginx"}
	if len(steps) != len(wanted) {
		t.Fatalf("the section has %d commands, want %d", len(steps), len(wanted))
	}
	for i, step := range steps {
		command := strings.ReplaceAll(step.command, "10.32.0.1", worker)
		eventually(t, time.Minute, command, func() error {
			out, stderr, err := hs[step.host].Run("timeout", "20", "bash", "-ec", command)
			if err != nil || !strings.Contains(out, wanted[i]) {
				return fmt.Errorf("want %q: %v\n%s%s", wanted[i], err, out, stderr)
			}
			return nil
		})
	}
}

// TestGuideManageHosts replays docs/operations.md until one of three hosts is left.
//
//weft:stage quick-start
func TestGuideManageHosts(t *testing.T) {
	testenv.Long(t)
	hs := exampleHosts(t, "host1", "host2", "host3")
	launchMesh(t, []*netlab.Host{hs[0].Host, hs[1].Host, hs[2].Host})
	on(t, hs[0], "docker run -d --network weft --name web nginx")
	on(t, hs[1], "docker run -d --network weft --name db my-db")

	const page = "docs/operations.md"
	replay(t, hs, page, "Inspect the mesh")
	replay(t, hs, page, "Voters and quorum")
	replay(t, hs, page, "Stop and restart")
	replay(t, hs, page, "Inspect the mesh")
	replay(t, hs, page, "Rotate the secret")
	replay(t, hs, page, "Revoke a lost or stolen host")
	on(t, hs[2], "weft reset --force")
	on(t, hs[1], "docker rm -f db")
	replay(t, hs, page, "Remove a host")
}

// TestGuideJoinHosts replays a join that waits, a join with a password, and the join of an ephemeral host.
//
//weft:stage quick-start
func TestGuideJoinHosts(t *testing.T) {
	testenv.Long(t)
	hs := exampleHosts(t, "host1", "host2", "host3")
	for _, h := range hs {
		on(t, h, "umask 077; echo correct-horse-Battery-91-staple >password")
	}

	on(t, hs[2], "weft launch --password-file password "+hs[0].Addr().String())
	replay(t, hs, "docs/troubleshooting.md", "A host does not join")
	on(t, hs[2], "weft reset --force")

	guide := section(t, "docs/install-advanced.md", "Join with a password")
	follow(t, hs, transcript(strings.ReplaceAll(guide, "/etc/weft.password", "password")))
	replay(t, hs, "docs/operations.md", "Autoscaling and ephemeral hosts")
	says(t, hs[0].Host, time.Minute, []string{"hosts"}, "host2", "host3")
}
