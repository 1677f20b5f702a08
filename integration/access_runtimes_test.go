package integration

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestWorkloadLabels gives CNI workloads and a bare namespace the labels that Docker containers have.
func TestWorkloadLabels(t *testing.T) {
	netlab.Require(t, "busybox", "dig")
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	do(t, h, "launch")
	api, other := attachWorkload(t, h, "api"), attachWorkload(t, h, "other")

	t.Log("rules from the first packet")
	db := newPod(t, h, "db")
	db.servesPorts(t, 80)
	const addr, to = "10.32.0.77", "10.32.0.77:80"
	call := podCall(db.Workload).with("weft.balance", "data").with("weft.allow", "*")
	call.args += ";K8S_POD_UID=1;IP=" + addr + ";weft.allow=api:80,other:81;weft.\x1b[2Jport=80"
	stop := other.keepsSending(t, addr+":9")
	call.expect(t, h, "ADD", 0)
	holds(t, "CNI_ARGS", allowed(api, to), denied(other, to))
	stop()
	if snmp := cniOutput(t, db, "cat", "/proc/self/net/snmp"); !regexp.MustCompile(`Udp: \d+ 0 `).MatchString(snmp) {
		t.Errorf("db received denied datagrams:\n%s", snmp)
	}
	statusWarns(t, h, `unknown label "weft.\x1b[2Jport"`)

	t.Log("rules that have no effect, or deny a published port")
	do(t, h, "attach", "--allow", "apl:80", other.container)
	statusWarns(t, h, "have names that match nothing on the mesh: apl")
	do(t, h, "expose", "--publish", "127.0.0.1:8080:db.default:80")
	eventually(t, 30*time.Second, "doctor reports the published port", func() error {
		out, _, err := h.Run(weft, "doctor")
		if err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), "add published:80 to their label") {
			return errText(out)
		}
		return nil
	})

	t.Log("a bare namespace and a workload without a name are replicas too")
	bare, alloc := newPod(t, h, "bare"), newPod(t, h, "alloc")
	bareAddr := do(t, h, "attach", "--label", "weft.balance=data", "netns:"+bare.NetNSPath())
	unnamed := cniCall{id: "5d3c1b7e-0000", netns: alloc.NetNSPath(), args: "weft.balance=data;weft.service=http=80"}
	allocAddr := unnamed.expect(t, h, "ADD", 0).addr()
	resolves(t, h, 20*time.Second, "tasks.data.weft.local", bareAddr, allocAddr, addr)
	do(t, h, "dns-add", "cni:5d3c1b7e-0000:eth0", "-h", "alloc.weft.local")
	if srv := cniOutput(t, api, "dig", "+short", "SRV", "_http._tcp.weft.local"); !strings.Contains(srv, " 80 alloc.weft.local.") {
		t.Errorf("SRV records = %q, want port 80 of alloc.weft.local.", srv)
	}

	t.Log("--allow outlives the pod's sandbox")
	do(t, h, "attach", "--allow", "other:80", "db.default")
	call.expect(t, h, "DEL", 0)
	call.id = strings.Repeat("1", 64)
	call.expect(t, h, "ADD", 0)
	holds(t, "--allow", allowed(other, to), denied(api, to))
	do(t, h, "attach", "--remove-allow", "111111111111")
	holds(t, "--remove-allow", allowed(api, to), denied(other, to))

	cniCall{id: "bad", netns: newPod(t, h, "bad").NetNSPath(), args: "weft.allow=api:http"}.expect(t, h, "ADD", 7)
}

// TestAllowBelongsToTheContainer follows the rules of `weft attach --allow` through the operations that end a Docker
// container's attachment.
//
//weft:stage any-docker
func TestAllowBelongsToTheContainer(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	lab := newLab(t)
	h := withNetwork(t, newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1"))[0]
	db := onNetwork(t, h, "db", "--label", "weft.allow=*")
	open := onNetwork(t, h, "open")
	api, other := attachWorkload(t, h, "api"), attachWorkload(t, h, "other")
	docker(t, h, "run", "-d", "--stop-timeout", "0", "--name", "side", "--network", "container:open",
		"--label", "weft.allow=api", "busybox", "sleep", "1000")
	holds(t, "a sidecar's label", allowed(api, open.addr+":80"), denied(other, open.addr+":80"))
	do(t, h, "attach", "--allow", "*", "open")
	statusWarns(t, h, "side: its access rules are overridden, because it shares the network of open")
	do(t, h, "attach", "--remove-allow", "open")
	docker(t, h, "rm", "-f", "side")

	do(t, h, "attach", "--allow", "api:80", "db")
	docker(t, h, "network", "disconnect", "weft", "db")
	docker(t, h, "network", "connect", "weft", "db")
	to := db.meshAddr(t) + ":80"
	holds(t, "reconnected", allowed(api, to), denied(other, to))

	for _, offline := range []bool{false, true} {
		// Until the router has inspected a container that has just joined, it calls it by its ID.
		says(t, h, 30*time.Second, []string{"report", "-f", "{{range .Attachments}}<{{.Name}}>{{end}}"}, "<db>")
		if offline {
			killRouter(t, h)
		}
		_, stderr, err := h.Run(weft, "reset")
		if err != nil || !strings.Contains(stderr, "discarded the `weft attach --allow` rules of db\n") ||
			!strings.Contains(stderr, "is left on this host, except ") {
			t.Fatalf("weft reset: %v; want it to name the discarded rules and what it leaves:\n%s", err, stderr)
		}

		do(t, h, "launch")
		statusWarns(t, h, "db accepts no mesh connections: `weft reset` has discarded its access rules")
		open.meshAddr(t)
		other.addr = do(t, h, "attach", other.container)
		holds(t, fmt.Sprint("after a reset, offline: ", offline), allowed(other, open.addr+":80"), denied(other, to))
		do(t, h, "attach", "--allow", other.addr, "db")
		holds(t, "new rules", allowed(other, to))
	}

	do(t, h, "attach", "--remove-allow", "db")
	if _, stderr, err := h.Run(weft, "reset"); err != nil || strings.Contains(stderr, "rules") {
		t.Errorf("weft reset without rules: %v\n%s", err, stderr)
	}
}

// Docker before 28 starts a container before weft can connect it, so the refusal must come from an earlier call.
//
//weft:stage core any-docker
func TestRulesOnANetworkFailTheStart(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	h := withNetwork(t, newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1"))[0]
	docker(t, h, "network", "create", "--driver", "weft", "--ipam-driver", "weft", "--label", "weft.allow=api:80", "back")
	docker(t, h, "run", "--rm", "--network", "back", "--label", "weft.allow=api:80", "busybox", "true")

	startIsRefused(t, h, "--network back", "", "would leave this container open")
	// On an internal network, Docker passes the ports to the driver only in Join.
	docker(t, h, "network", "create", "--driver", "weft", "--ipam-driver", "weft", "--internal", "data")
	startIsRefused(t, h, "--label weft.allow=api:80 -p 8080:80", "data", "port 80/tcp bypasses its access rules")
}
