package integration

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// awaitScript waits until a script succeeds.
func awaitScript(t *testing.T, h *netlab.Host, script string) {
	t.Helper()
	eventually(t, 30*time.Second, script, func() error {
		if out, err := outputOf(h, script); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// A resumed router starts without the addresses, ports and files of its settings, and uses them when they return.
func TestResumeWithUnavailableSettings(t *testing.T) {
	netlab.Require(t, "root", "busybox", "curl", "openssl")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs, "--no-port-mapping")
	h := hs[1]
	const (
		addr     = "192.168.78.11"
		withAddr = "ip address add " + addr + "/32 dev lo"
	)
	sh(t, h, withAddr+"; cd /run; openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key.pem -out cert.pem")
	do(t, h, "set", "--metrics-addr", addr+":6782", "--host", addr, "--advertise-address", h.Addr().String(),
		"--dns-listen-address", "169.254.53.1,"+addr, "--catalog", "-H", "tcp://127.0.0.1:2376",
		"--tlscacert", "/run/cert.pem", "--tlscert", "/run/cert.pem", "--tlskey", "/run/key.pem")

	do(t, h, "stop")
	sh(t, h, "ip address del "+addr+"/32 dev lo; mv /run/key.pem /run/away.pem")
	var others []*netlab.Proc
	for _, port := range []string{"6784", "8500"} {
		p, err := h.Start("port"+port, "busybox", "nc", "-ll", "-p", port, "-e", "true")
		if err != nil {
			t.Fatal(err)
		}
		others = append(others, p)
		awaitScript(t, h, "ss -Hltn sport "+port+" | grep .")
	}

	do(t, h, "launch", "--resume")
	waitPeers(t, hs...)
	says(t, h, time.Second, []string{"status"}, "without --metrics-addr", "without --http-addr", "without --host",
		"without --catalog", "without --proxy-listen", addr+":53")
	if out := sh(t, h, "ss -Hltn '( sport 6782 or sport 2376 or sport 6783 )'"); strings.Count(out, "LISTEN") != 1 {
		t.Errorf("want only the join port inside the tunnel, got:\n%s", out)
	}
	// This file would send local users to the other program.
	sh(t, h, "test ! -e /run/weft/http-addr")
	const catalogRule = `nft list ruleset | grep 'dport 8500'`
	if out, err := outputOf(h, catalogRule); err == nil {
		t.Errorf("containers may connect to the other program on the catalog's port:\n%s", out)
	}

	// Other settings can be changed meanwhile, but a new value must work.
	do(t, h, "set", "--dns-ttl", "5")
	refused(t, h, []string{"set", "--metrics-addr", addr + ":6785"}, "returned to the old", "cannot assign")
	refused(t, h, []string{"set", "--tlskey", "/run/none.pem"}, "returned to the old", "none.pem")
	refused(t, h, []string{"set", "--dns-listen-address", "127.0.0.1:8500"}, "returned to the old", "8500")
	refused(t, h, []string{"set", "--docker-api", "unix:///run/none"}, "returned to the old", "cannot reach Docker")
	followHints(t, h, hintCase{
		name:    "another address",
		check:   "weft status",
		problem: "without --http-addr",
		start:   "weft set",
		fill:    []string{"VALUE", "127.0.0.1:6785"},
	})

	sh(t, h, withAddr+"; mv /run/away.pem /run/key.pem")
	for _, p := range others {
		if err := syscall.Kill(p.Pid(), syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
	}
	awaitScript(t, h, "curl -sf "+addr+":6782/metrics && "+catalogRule)
	awaitScript(t, h, "ss -Hltn src "+addr+":6783 | grep . && ss -Hlun src "+addr+":53 | grep .")
	awaitScript(t, h, "openssl s_client -connect 127.0.0.1:2376 </dev/null 2>&1 | grep 'CN *= *test'")
	stopsReporting(t, h, "weft status", "running without")
}

// Every host comes back from a damaged or lost state file with nothing but `weft launch --resume`.
func TestResumeWithoutStateFile(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	do(t, hs[0], "launch", "--no-port-mapping", "--dns-ttl", "7")
	do(t, hs[1], "launch", "--no-port-mapping", "--dns-ttl", "7", do(t, hs[0], "token"))
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 1)

	for _, tc := range []struct {
		host    *netlab.Host
		harm    string
		targets string // its own, without those that it borrows for the recovery
	}{
		{host: hs[0], harm: "truncate -s 10K "},
		{host: hs[1], harm: "rm ", targets: hs[0].Addr().String() + ":6783"},
	} {
		h := tc.host
		awaitScript(t, h, "test -s /var/lib/weft/recovery.json")
		attached := do(t, h, "ps")

		killRouter(t, h)
		sh(t, h, tc.harm+stateFile)
		do(t, h, "launch", "--resume")
		do(t, h, "prime")
		waitPeers(t, hs...)
		says(t, h, 10*time.Second, []string{"status"}, "peers cannot restore", "published ports", "dns-add", "TTL: 7")
		if now := do(t, h, "ps"); now != attached {
			t.Errorf("%s had\n%s\nand has\n%s", h.Name(), attached, now)
		}
		eventually(t, 30*time.Second, h.Name()+" has only its own targets", func() error {
			if got := do(t, h, "report", "-f", "{{range .Router.Targets}}{{.Address}}{{end}}"); got != tc.targets {
				return fmt.Errorf("got %q, want %q", got, tc.targets)
			}
			return nil
		})
		a.eventuallyPings(t, b.addr, 1)
	}
}

// Turning settings on and off again leaves no listener, rule, route or socket behind.
func TestEndedSettingsLeaveNothing(t *testing.T) {
	netlab.Require(t, "root", "busybox", "nft", "iptables")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	// With this policy, weft adds iptables rules of its own.
	sh(t, h, "iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT")
	// After node mode, the fast path would wait for a reboot.
	do(t, h, "launch", "--no-port-mapping", "--fast-path=false")
	attachWorkload(t, h, "a")

	// Ephemeral ports, such as that of the DNS hold's lease, differ between routers, and so does the forwarder's PID.
	const snapshot = `ss -Hlntu | awk '$5 !~ /:[3-6][0-9][0-9][0-9][0-9]$/ {print $1, $5}' | sort -u
find /run -type s | sed 's/port-[0-9]*/port-PID/' | sort
nft -s list ruleset 2>/dev/null | grep -v lease | sed 's/ expires [0-9a-z]*//; s/ # progname .*//' | sort
ip -br address; ip rule; ip route show table all`
	forwarderPID(t, h, "")
	before := sh(t, h, "{ "+snapshot+"; } | tee /run/before")

	do(t, h, "set", "--catalog", "--node", "--port", "7783", "--dns-listen-address", h.Addr().String()+":5353",
		"--metrics-addr", "127.0.0.1:7782", "-H", "unix:///run/other.sock")
	if sh(t, h, snapshot) == before {
		t.Fatal("the settings change nothing")
	}

	do(t, h, "set", "--reset", "catalog,node,port,dns-listen-address,metrics-addr,proxy-listen")
	eventually(t, quarantineWait, "the host is as before", func() error {
		if out, err := outputOf(h, "{ "+snapshot+"; } | diff /run/before -"); err != nil {
			return errText(out)
		}
		return nil
	})
}
