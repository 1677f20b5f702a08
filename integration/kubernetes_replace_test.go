package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestKubernetesNodeReplacement replaces the worker node of a cluster whose nodes vote, twice: the new node joins, and
// then the old one is powered off and deleted. It then makes the nodes observers, as the guide describes.
//
//weft:stage orchestrators
func TestKubernetesNodeReplacement(t *testing.T) {
	testenv.Long(t)
	c := newCluster(t, clusterOptions{proxyMode: "iptables"})
	do(t, c.outside, "launch")
	server := attachWorkload(t, c.outside, "server")
	c.await(t, "create", "namespace", "weft-system")
	token := c.write(t, "token", do(t, c.outside, "token")+"\n")
	c.await(t, "-n", "weft-system", "create", "secret", "generic", "weft", "--from-file", "token="+token)
	c.installWeft(t)
	stays := c.runPod(t, c.nodes[0])
	c.runPod(t, c.nodes[1])

	for _, name := range []string{"node3", "node4"} {
		c.awaitVoters(t)
		p := c.runPod(t, c.addNode(t, name))
		c.deleteNodes(t, c.nodes[1])
		c.awaitOwners(t, "node1", name, "outside")
		for _, to := range []string{stays.ip, server.addr} {
			answers(t, p, "bytes from "+to, "ping", "-c", "1", "-W", "3", to)
		}
	}

	c.awaitVoters(t)
	if events := c.await(t, "-n", "weft-system", "get", "events"); strings.Contains(events, "ReclaimBlocked") {
		t.Errorf("a removal was blocked:\n%s", events)
	}

	convert := quoted(t, section(t, kubernetesGuide, "Keep a quorum"), "`(kubectl .* set env .*?)`")
	on(t, c.shell(t, c.outside, c.outside), convert)
	c.await(t, "-n", "weft-system", "rollout", "status", "--timeout", "30s", "daemonset/weft")
	says(t, c.outside, clusterWait, listVoters, "1 voters", "(outside)")
}

// TestKubernetesOutlivesItsNodes replaces all three nodes of a cluster that has no other mesh host, one at a time
// as the guide describes. The node that has created the mesh goes first.
//
//weft:stage orchestrators
func TestKubernetesOutlivesItsNodes(t *testing.T) {
	testenv.Long(t)
	c := newCluster(t, clusterOptions{proxyMode: "iptables", managed: true})
	c.addNode(t, "node3")
	c.installWeft(t)
	pods := map[*netlab.Host]pod{}
	for _, h := range c.nodes {
		pods[h] = c.runPod(t, h)
	}

	settle := func() {
		t.Helper()
		var names []string
		voters := []string{"3 voters"}
		for _, h := range c.nodes {
			names = append(names, h.Name())
			voters = append(voters, "("+h.Name()+")")
		}
		c.awaitOwners(t, names...)
		says(t, c.nodes[0], clusterWait, listVoters, voters...)
	}
	settle()

	founded := do(t, c.nodes[0], "report", "-f", "{{.Router.Founded}}")
	creator := slices.IndexFunc(c.nodes, func(h *netlab.Host) bool {
		return strings.Contains(founded, do(t, h, "report", "-f", "{{.Router.ID}}"))
	})
	if creator < 0 {
		t.Fatalf("no node has created the mesh %s", founded)
	}
	meshID := do(t, c.nodes[0], "report", "-f", "{{.Router.Mesh}}")

	for i, old := range slices.Concat(c.nodes[creator:], c.nodes[:creator]) {
		c.deleteNodes(t, old)
		delete(pods, old)
		next := c.addNode(t, fmt.Sprint("node", 4+i))
		added := c.runPod(t, next)
		settle()
		for h, p := range pods {
			if p.ip == added.ip {
				t.Fatalf("the pods on %s and %s both have %s", h.Name(), next.Name(), p.ip)
			}
			answers(t, added, "bytes from "+p.ip, "ping", "-c", "1", "-W", "3", p.ip)
		}
		pods[next] = added
	}

	for _, h := range c.nodes {
		says(t, h, clusterWait, []string{"report", "-f", "{{.Router.Mesh}}"}, meshID)
		healthy(t, h)
	}
	if events := c.await(t, "-n", "weft-system", "get", "events"); strings.Contains(events, "ReclaimBlocked") {
		t.Errorf("a removal was blocked:\n%s", events)
	}
}

// runPod starts a pod on a node, and waits until it is ready.
func (c *cluster) runPod(t *testing.T, h *netlab.Host) pod {
	t.Helper()
	name := "on-" + h.Name()
	c.await(t, "wait", "--for", "condition=Ready", "node", h.Name())
	c.await(t, "run", name, "--image", "tools:1", "--overrides", fmt.Sprintf(`{"spec": {"nodeName": %q}}`, h.Name()))
	return c.pod(t, name)
}

// awaitVoters waits until the nodes and the host outside are the voters.
func (c *cluster) awaitVoters(t *testing.T) {
	t.Helper()
	want := []string{"3 voters", "(outside)", "(" + c.nodes[0].Name() + ")", "(" + c.nodes[1].Name() + ")"}
	says(t, c.outside, clusterWait, listVoters, want...)
}
