package integration

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestFirewallReload takes access rules through an upgrade from 0.3.0, flushes of the ruleset, a crash, a rollback to
// the latest release, and a reset.
//
//weft:stage kernel-access
func TestFirewallReload(t *testing.T) {
	netlab.Require(t, "root", "busybox", "nft")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	install(t, released(t, release030), h)
	launchMesh(t, []*netlab.Host{h})
	db, api, other := attachWorkload(t, h, "db"), attachWorkload(t, h, "api"), attachWorkload(t, h, "other")
	db.servesPorts(t, 5432)
	do(t, h, "attach", "--allow", "api:5000-6000", db.container)
	rules := []attempt{allowed(api, db.addr+":5432"), denied(other, db.addr+":5432")}
	holds(t, "release 0.3.0", rules...)

	// db's kernel counts any datagrams that arrive.
	stop := other.keepsSending(t, db.addr+":9")
	nonePassed := func(during string) {
		t.Helper()
		if snmp, stderr, err := db.Run("cat", "/proc/net/snmp"); !regexp.MustCompile(`Udp: \d+ 0 `).MatchString(snmp) {
			t.Fatalf("db received denied datagrams during %s: %v %s\n%s", during, err, stderr, snmp)
		}
	}

	upgrade(t, h)
	holds(t, "upgraded", rules...)
	listsDenial(t, h, "other", "db", 5432)
	killRouter(t, h)
	holds(t, "crashed", rules...)
	do(t, h, "launch", "--resume")
	nonePassed("an upgrade and a restart")

	if log := sh(t, h, "cat /run/weft/router.log"); strings.Contains(log, "repaired a firewall table") {
		t.Errorf("a repair is logged without a reason:\n%s", log)
	} else if strings.Contains(log, "before Linux 6.9") {
		sh(t, h, "nft flush ruleset")
		settles(t, "repaired", rules...)
		eventually(t, 20*time.Second, "the repair is logged", func() error {
			_, _, err := h.Run("busybox", "grep", "-q", "repaired a firewall table", "/run/weft/router.log")
			return err
		})
	} else {
		for range 3 {
			sh(t, h, "nft flush ruleset")
			holds(t, "flushed", rules...)
		}
		nonePassed("a flush")
	}
	stop()

	rollBack(t, h)
	do(t, h, "attach", "--allow", "other:5000-6000", db.container)
	holds(t, "downgraded", denied(api, db.addr+":5432"), allowed(other, db.addr+":5432"))
	if log := sh(t, h, "cat /run/weft/router.log"); strings.Contains(log, "write table") {
		t.Errorf("the latest release cannot write to the tables:\n%s", log)
	}

	upgrade(t, h)
	killRouter(t, h)
	do(t, h, "reset", "--force")
	if left := sh(t, h, "nft list tables"); strings.Contains(left, "weft") {
		t.Errorf("after a reset without a router:\n%s", left)
	}
}

// listsDenial checks that `weft denied` shows a TCP connection, as text and as JSON.
func listsDenial(t *testing.T, h *netlab.Host, source, target string, port int) {
	t.Helper()
	line := fmt.Sprintf(`(?m)^%s \(\S+\) +%s \(\S+\) +%d/tcp +[1-9]\d* +\d+[sm] ago .*access rules +\S+$`, source, target, port)
	eventually(t, 20*time.Second, "weft denied lists the connection", func() error {
		if out := do(t, h, "denied"); !regexp.MustCompile(line).MatchString(out) {
			return fmt.Errorf("it prints:\n%s", out)
		}
		return nil
	})

	var list struct {
		Connections []struct {
			Source, Target struct{ Name string }
			Port           int
			Last           time.Time
		}
	}
	out := do(t, h, "denied", "--json")
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		t.Fatal(err)
	}
	for _, c := range list.Connections {
		if c.Source.Name == source && c.Target.Name == target && c.Port == port && time.Since(c.Last).Abs() < 9*time.Minute {
			return
		}
	}
	t.Errorf("weft denied --json prints:\n%s", out)
}
