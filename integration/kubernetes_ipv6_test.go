package integration

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"weft/dev/testenv"
)

// dualStackObject is a pod that answers with the client's address in both IP versions, and its IPv6 Service.
const dualStackObject = `
---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {app: %[1]s}}
spec:
  nodeName: %[2]s
  containers:
    - {name: web, image: "tools:1", imagePullPolicy: Never, command: [httpd, -f, -h, /www]}
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec:
  type: NodePort
  selector: {app: %[1]s}
  ipFamilies: [IPv6]
  clusterIP: "2001:db8:96::%[3]d"
  ports: [{port: 80, nodePort: 3000%[3]d}]
`

// TestKubernetesDualStack tries the paths to and from pods over IPv6.
//
//weft:stage orchestrators
func TestKubernetesDualStack(t *testing.T) {
	testenv.Long(t)
	c := newCluster(t, clusterOptions{proxyMode: "iptables", dualStack: true})
	c.installWeft(t)
	objects := fmt.Sprintf(dualStackObject, "client", "node1", 1) + fmt.Sprintf(dualStackObject, "near", "node1", 2) +
		fmt.Sprintf(dualStackObject, "far", "node2", 3)
	c.await(t, "apply", "-f", c.write(t, "objects.yaml", objects))
	if _, err := c.outside.Start("httpd", "busybox", "httpd", "-f", "-p", "8000", "-h", c.dir+"/tools/root/www"); err != nil {
		t.Fatal(err)
	}

	addrs := map[string]string{}
	for _, name := range []string{"client", "near", "far"} {
		p := c.pod(t, name)
		addrs[name] = ipv6Of(ipv6Range(t, p.node), netip.MustParseAddr(p.ip)).String()
		if got := c.await(t, "get", "pod", name, "-o", "jsonpath={.status.podIPs[*].ip}"); got != p.ip+" "+addrs[name] {
			t.Fatalf("pod %s has the addresses %s, want %s and %s", name, got, p.ip, addrs[name])
		}
	}

	const anyAddr = `[0-9a-f:]+`
	client := c.pod(t, "client")
	node1 := underlayIPv6(c.nodes[0])
	for _, path := range []struct {
		name   string
		from   runner
		to     string
		source string // as the server sees it
	}{
		{"pod to pod on the same node", client, "[" + addrs["near"] + "]", addrs["client"]},
		{"pod to pod on another node", client, "[" + addrs["far"] + "]", addrs["client"]},
		{"node to its pod", c.nodes[0], "[" + addrs["near"] + "]", anyAddr},
		{"node to a pod on another node", c.nodes[0], "[" + addrs["far"] + "]", anyAddr},
		{"pod to ClusterIP of itself", client, "[2001:db8:96::1]", anyAddr},
		{"pod to ClusterIP on the same node", client, "[2001:db8:96::2]", addrs["client"]},
		{"pod to ClusterIP on another node", client, "[2001:db8:96::3]", addrs["client"]},
		{"node to ClusterIP on another node", c.nodes[0], "[2001:db8:96::3]", anyAddr},
		{"NodePort for a pod on another node", c.outside, "[" + node1 + "]:30003", anyAddr},
		{"egress is masqueraded", client, "[" + underlayIPv6(c.outside) + "]:8000", node1},
	} {
		t.Run(path.name, func(t *testing.T) {
			answers(t, path.from, `^from \[`+path.source+`\]$`, httpGet(path.to+"/cgi-bin/client")...)
		})
	}

	answers(t, client, regexp.QuoteMeta(addrs["far"]), strings.Fields("nslookup -type=AAAA far.default.weft.local 169.254.53.1")...)
}
