package integration

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

const kubernetesGuide = "docs/kubernetes.md"

// TestKubernetesScaleDown follows the guide's steps for a cluster whose nodes do not vote. It deletes three of four
// nodes at once, and then adds and deletes one while the voters are down. Its addresses return with the last voter.
//
//weft:stage orchestrators
func TestKubernetesScaleDown(t *testing.T) {
	testenv.Long(t)
	c := newCluster(t, clusterOptions{proxyMode: "iptables"})
	c.addNode(t, "node3")
	c.addNode(t, "node4")
	voters := newHosts(t, c.lab, netlab.HostOptions{}, "host1", "host2", "host3")
	c.followFleetGuide(t, voters)

	first := c.nodes[0]
	stays := c.runPod(t, first)
	for _, h := range c.nodes[1:] {
		c.runPod(t, h)
	}
	c.awaitOwners(t, "host1", "host2", "host3", "node1", "node2", "node3", "node4")
	onlyVoters := func() {
		t.Helper()
		says(t, first, clusterWait, listVoters, "3 voters", "(host1)", "(host2)", "(host3)")
	}
	onlyVoters()

	c.deleteNodes(t, c.nodes[1:]...)
	c.awaitOwners(t, "host1", "host2", "host3", "node1")
	onlyVoters()

	for _, h := range voters {
		do(t, h, "stop")
	}
	late := c.addNode(t, "node5")
	answers(t, c.runPod(t, late), "bytes from "+stays.ip, "ping", "-c", "1", "-W", "3", stays.ip)
	c.deleteNodes(t, late)
	c.awaitBlocked(t, "0 of 3 voters are reachable")

	do(t, voters[0], "launch", "--resume")
	do(t, voters[1], "launch", "--resume")
	c.awaitBlocked(t, "(host3) may have received grants")
	do(t, voters[2], "launch", "--resume")
	c.awaitOwners(t, "host1", "host2", "host3", "node1")
	onlyVoters()
}

// awaitBlocked waits for an Event that gives this reason why addresses are not reclaimed.
func (c *cluster) awaitBlocked(t *testing.T, reason string) {
	t.Helper()
	eventually(t, 2*clusterWait, "an Event reports: "+reason, func() error {
		events := c.await(t, "-n", "weft-system", "get", "events", "--field-selector", "reason=ReclaimBlocked")
		if !strings.Contains(events, reason) {
			return fmt.Errorf("the Events are:\n%s", events)
		}
		return nil
	})
}

// listVoters are the arguments with which weft prints the number of voters, and their names.
var listVoters = []string{"report", "-f", "{{len .IPAM.Electors}} voters: {{.IPAM.Electors}}"}

// followFleetGuide creates a mesh on the voters and installs weft, with the commands of the guide.
func (c *cluster) followFleetGuide(t *testing.T, voters []*netlab.Host) {
	t.Helper()
	manifest, err := filepath.Abs("../packaging/kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	admin := c.shell(t, c.outside, voters[0])
	on(t, admin, "mkdir packaging; cp "+manifest+" packaging")
	var shells []guideHost
	for _, h := range voters {
		shells = append(shells, c.shell(t, h, voters[0]))
	}

	steps := section(t, kubernetesGuide, "Keep a quorum")
	follow(t, shells, transcript(steps))
	on(t, admin, quoted(t, steps, "(?s)```\n(kubectl .*?)```"))
	apply := quoted(t, section(t, kubernetesGuide, "Install"), "(?s)\n(sed .*?)```")
	apply = strings.NewReplacer("registry.example/weft:1", "weft:latest", "status", "status --timeout 10m").Replace(apply)
	on(t, admin, apply)
}

// shell prepares a host without Docker for the guide's commands: weft, kubectl, and ssh to the first host.
func (c *cluster) shell(t *testing.T, host, first *netlab.Host) guideHost {
	t.Helper()
	h := guideHost{host, filepath.Join(guideHome, "weft")}
	sh(t, host, "mkdir -p "+h.dir)
	on(t, h, "mkdir ../bin; ln -s '"+weft+"' ../bin/weft")
	h.save(t, "../bin/ssh", sshTo(first))
	h.save(t, "../bin/kubectl",
		fmt.Sprintf("#!/bin/sh\nexec %s/kubectl --kubeconfig %s/kubeconfig --cache-dir %[2]s/cache \"$@\"\n", c.bin, c.dir))
	return h
}

// addNode starts another worker node.
func (c *cluster) addNode(t *testing.T, name string) *netlab.Host {
	t.Helper()
	h := newHosts(t, c.lab, netlab.HostOptions{}, name)[0]
	c.nodes = append(c.nodes, h)
	c.isolate(t, h)
	c.startRuntime(t, h)
	c.startKubelet(t, h)
	c.await(t, "get", "node", name)
	c.startProxy(t, h, podRange)
	return h
}

// deleteNodes powers nodes off, and deletes them with one command.
func (c *cluster) deleteNodes(t *testing.T, nodes ...*netlab.Host) {
	t.Helper()
	command := []string{"delete", "node", "--ignore-not-found"}
	for _, h := range nodes {
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
		leavesBroken(h, "router", "was killed")
		command = append(command, h.Name())
	}
	c.nodes = slices.DeleteFunc(slices.Clone(c.nodes), func(h *netlab.Host) bool { return slices.Contains(nodes, h) })
	c.await(t, command...)
}

// awaitOwners waits until exactly these hosts, given in sorted order, own addresses.
func (c *cluster) awaitOwners(t *testing.T, want ...string) {
	t.Helper()
	took := eventually(t, 3*clusterWait, fmt.Sprint("the owners are ", want), func() error {
		if got := ownerNames(t, c.nodes[0]); !slices.Equal(got, want) {
			return fmt.Errorf("the owners are %v", got)
		}
		return nil
	})
	t.Logf("the owners are %v after %v", want, took.Round(time.Second))
}
