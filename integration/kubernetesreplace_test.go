package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/internal/dev/testenv"
	"weft/internal/netlab"
)

// TestKubernetesNodeReplacement keeps the mesh's first host outside the cluster, as the guide advises, and replaces the
// worker node twice: the new node joins, and then the old one is powered off and deleted.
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
		old, replacement := c.nodes[1], newHosts(t, c.lab, netlab.HostOptions{}, name)[0]
		c.nodes = append(c.nodes, replacement)
		c.isolate(t, replacement)
		c.startRuntime(t, replacement)
		c.startKubelet(t, replacement)
		c.await(t, "get", "node", name)
		c.startProxy(t, replacement, podRange)
		p := c.runPod(t, replacement)

		if err := old.Kill(); err != nil {
			t.Fatal(err)
		}
		leavesBroken(old, "router", "was killed")
		c.nodes = []*netlab.Host{c.nodes[0], replacement}
		c.await(t, "delete", "node", old.Name(), "--ignore-not-found")
		slowly := time.NewTicker(time.Second)
		eventually(t, 2*clusterWait, "the addresses of "+old.Name()+" are reclaimed", func() error {
			<-slowly.C
			if got := ownerNames(t, c.outside); !slices.Equal(got, []string{"node1", name, "outside"}) {
				return fmt.Errorf("the owners are %v", got)
			}
			return nil
		})
		slowly.Stop()
		for _, to := range []string{stays.ip, server.addr} {
			answers(t, p, "bytes from "+to, "ping", "-c", "1", "-W", "3", to)
		}
	}
	c.awaitVoters(t)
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
	says(t, c.outside, clusterWait, []string{"report", "-f", "{{len .IPAM.Electors}} voters: {{.IPAM.Electors}}"}, want...)
}
