package integration

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"weft/internal/netlab"
	"weft/platform/kube/netpol"
)

// isolatePod makes a workload the pod shop/db, and applies a NetworkPolicy that denies all its egress and accepts only
// TCP port 5432 from one address.
func isolatePod(t *testing.T, pod *workload, peer string) {
	t.Helper()
	in := netpol.Input{Node: "node", Local: map[string][]netip.Addr{"shop/db": {netip.MustParseAddr(pod.addr)}}}
	objects := fmt.Appendf(nil, `{
		"Namespaces": [{"metadata": {"name": "shop"}}],
		"Pods": [{"metadata": {"namespace": "shop", "name": "db"}, "spec": {"nodeName": "node"}}],
		"Policies": [{"metadata": {"namespace": "shop", "name": "only-sql"}, "spec": {
			"podSelector": {}, "policyTypes": ["Ingress", "Egress"],
			"ingress": [{"from": [{"ipBlock": {"cidr": "%s/32"}}], "ports": [{"port": 5432}]}]}}]}`, peer)
	if err := json.Unmarshal(objects, &in); err != nil {
		t.Fatal(err)
	}
	applyPolicies(t, pod.host, in)
}

// policyDenies sends a datagram, and checks that `weft denied` on the pod's node lists it and that it does not arrive.
func policyDenies(t *testing.T, node *netlab.Host, from doer, source string, to doer, target string, port int) {
	t.Helper()
	empty := udpSink(t, to, target, port)
	sendDatagram(t, from, source, fmt.Sprint(target, ":", port))
	answers(t, node, fmt.Sprintf(`(?m)\b%s\b.*\b%s\b.* %d/udp .* NetworkPolicy +\S+$`,
		regexp.QuoteMeta(source), regexp.QuoteMeta(target), port), weft, "denied")
	empty()
}

// TestPolicyOnMesh gives a router compiled network policies, as weft-kube does, and checks them against the rest of a
// mesh: WireGuard clients, a host without Kubernetes, flushes of the ruleset, and routers that are down.
func TestPolicyOnMesh(t *testing.T) {
	netlab.Require(t, "root", "go", "bash", "mount", "nft", "wg", "wg-quick")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "node", "other", "laptop")
	node, other := hs[0], hs[1]
	launchMesh(t, hs[:2], "--node")
	db, web, far := attachWorkload(t, node, "db"), attachWorkload(t, node, "web"), attachWorkload(t, other, "far")
	reverses(t, db, ":5432", "db")
	laptop := newDevice(t, hs[2], node)

	for i, gateway := range hs[:2] {
		name := "via-" + gateway.Name()
		config := do(t, gateway, "client", "add", name)
		address := netip.MustParsePrefix(configValue(t, config, "Address")).Addr().String()
		laptop.up(t, name, config)
		isolatePod(t, db, address)
		eventually(t, clusterWait, name+" reaches the allowed port", func() error {
			_, err := asks(laptop, db.addr+":5432", "hello")
			return err
		})
		policyDenies(t, node, laptop, address, db, db.addr, 6000+i)
		policyDenies(t, node, db, db.addr, laptop, address, 6000+i)
		explains(t, gateway, name, "db:5432", true, "is allowed by an ingress rule of NetworkPolicy shop/only-sql")
		explains(t, gateway, name, "db:5432/udp", false, "no ingress rule matches in shop/only-sql")
		laptop.wgQuick(t, "down", name)
	}
	explains(t, other, "db", "far:80", false, "no egress rule matches in shop/only-sql")

	isolatePod(t, db, far.addr)
	owned := !strings.Contains(sh(t, node, "cat /run/weft/router.log"), "before Linux 6.9")
	flush := func(port int) {
		t.Helper()
		const tables = "nft list tables | grep -c weft-policy"
		if left := sh(t, node, "nft flush ruleset; "+tables+" || true"); owned && left != "2\n" {
			t.Fatalf("policy tables after a flush: %s", left)
		}
		answers(t, node, "^2$", "sh", "-c", tables)
		eventually(t, clusterWait, "far reaches the allowed port", func() error {
			_, err := asks(far, db.addr+":5432", "hello")
			return err
		})
		policyDenies(t, node, far, far.addr, db, db.addr, port)
		policyDenies(t, node, web, web.addr, db, db.addr, port+1)
	}
	flush(7000)

	killRouter(t, node)
	explains(t, other, "db", "far:80", false, "cannot be checked")
	// Without an owner, the tables are lost, and the next router has only the file.
	sh(t, node, "nft flush ruleset")
	do(t, node, "launch", "--resume")
	flush(7010)

	// Only a node can have egress rules, so the verdict does not depend on any other source's host.
	killRouter(t, other)
	explains(t, node, far.addr, "db:5432", true, "is allowed")
}
