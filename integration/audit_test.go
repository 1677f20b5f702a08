package integration

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// suggests waits until `weft denied` suggests exactly these rules for the audited containers with a name.
func suggests(t *testing.T, h *netlab.Host, name, rules string) {
	t.Helper()
	eventually(t, 30*time.Second, "the audit of "+name, func() error {
		out, stderr, err := h.Run(weft, "denied")
		if err != nil || !strings.Contains(out, "\n  "+name+": weft.allow="+rules+"\n") {
			return fmt.Errorf("want the rules %s: %v\n%s%s", rules, err, out, stderr)
		}
		return nil
	})
}

// TestAudit audits a workload that has one port for each way to reach it, and then applies the suggested label.
//
//weft:stage kernel-access
func TestAudit(t *testing.T) {
	netlab.Require(t, "root", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	allowIPv6Forwarding(t, hs...)
	do(t, hs[0], "launch", "--ipv6")
	join(t, hs[1], do(t, hs[0], "token"), "--ipv6")
	waitPeers(t, hs...)
	near, far, stranger := attachWorkload(t, hs[0], "near"), attachWorkload(t, hs[1], "far"), attachWorkload(t, hs[1], "stranger")
	stranger.servesPorts(t, 80)

	db := newPod(t, hs[0], "db")
	db.servesPorts(t, 80, 81, 82, 83, 84, 85)
	attach := []string{"attach", "netns:" + db.NetNSPath(), "--label", "weft.balance=store", "--label", "weft.audit=true"}
	db.addr = do(t, hs[0], attach...)
	resolves(t, hs[1], 20*time.Second, "tasks.store.weft.local", db.addr)
	do(t, hs[1], "expose", "--publish", "127.0.0.1:8080:store:85/udp")

	var virtual string
	eventually(t, 30*time.Second, "the virtual IP", func() error {
		out, _, _ := far.Run("dig", "+short", "@169.254.53.1", "store.weft.local")
		if virtual = regexp.MustCompile(`250\.\d+\.\d+\.\d+`).FindString(out); virtual == "" {
			return errText(out)
		}
		return nil
	})

	// works checks the application's connections, and some others.
	works := func(what string, others ...attempt) {
		t.Helper()
		twin := "[" + ipv6Of(ipv6Range(t, hs[0]), netip.MustParseAddr(db.addr)).String() + "]"
		holds(t, what, append(others,
			allowed(near, db.addr+":80"),
			allowed(far, twin+":81"),
			attempt{far, "udp", db.addr + ":82", true},
			attempt{far, "udp", twin + ":83", true},
			allowed(far, virtual+":84"),
			allowed(db, stranger.addr+":80"))...)
		eventually(t, 30*time.Second, what+": the published port", func() error {
			return hs[1].Do(func() error { return echoes("127.0.0.1:8080") })
		})
	}

	// Neither replies nor attempts at a closed port make the stranger a client.
	works("audited", denied(stranger, db.addr+":22"))
	const rules = "far:81,far:82/udp,far:83/udp,far:84,near:80,published:85/udp"
	suggests(t, hs[0], "store", rules)
	says(t, hs[0], 10*time.Second, []string{"containers"}, "(open, audited)")

	// The label weft.audit is still there, and opens nothing.
	do(t, hs[0], append(attach, "--label", "weft.allow="+rules)...)
	works("with the label", denied(stranger, db.addr+":80"), denied(near, db.addr+":81"))
	if out := do(t, hs[0], "denied"); strings.Contains(out, "is open") {
		t.Errorf("a workload with rules is still audited:\n%s", out)
	}
	says(t, hs[0], 10*time.Second, []string{"logs"}, "rules="+rules)

	t.Log("a CNI workload")
	pod := newPod(t, hs[0], "pod")
	pod.servesPorts(t, 80)
	call := podCall(pod.Workload)
	call.args += ";weft.audit=true"
	holds(t, "audited", allowed(far, call.expect(t, hs[0], "ADD", 0).addr()+":80"))
	suggests(t, hs[0], "pod.default", "far:80")
}

// echoes sends a datagram from the current namespace, and waits for an answer.
func echoes(to string) error {
	conn, err := net.Dial("udp", to)
	if err != nil {
		return err
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(stretched(time.Second)))
	conn.Write([]byte("x"))
	_, err = conn.Read(make([]byte, 1))
	return err
}
