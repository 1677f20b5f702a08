package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// The bootstrap host prints joining instructions without the secret, and each pair of hosts has its own preshared
// key.
func TestBootstrapOutputAndPresharedKeys(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "wg")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")

	out, stderr, err := hs[0].Run(weft, "launch")
	if err != nil || out != "" {
		t.Fatalf("weft launch: %v, stdout %q; want success and no output\n%s", err, out, stderr)
	}
	for _, want := range []string{"created mesh", "10.32.0.0/12", "weft token", "weft launch --token-file -"} {
		if !strings.Contains(stderr, want) {
			t.Errorf("the first launch does not print %q:\n%s", want, stderr)
		}
	}
	token := do(t, hs[0], "token")
	if strings.Contains(stderr, token[:20]) {
		t.Error("the first launch printed the token")
	}

	for _, h := range hs[1:] {
		join(t, h, token, hs[0].Addr().String())
	}
	waitPeers(t, hs...)

	wg := func(h *netlab.Host, what string) string {
		t.Helper()
		out, stderr, err := h.Run("wg", "show", "weftwg", what)
		if err != nil {
			t.Fatalf("%s: wg show weftwg %s: %v\n%s", h.Name(), what, err, stderr)
		}
		return strings.TrimSpace(out)
	}
	name := map[string]string{} // by public key
	for _, h := range hs {
		name[wg(h, "public-key")] = h.Name()
	}

	eventually(t, 20*time.Second, "every pair of hosts has a tunnel with a unique preshared key", func() error {
		pair := map[string]string{} // maps each preshared key to the pair that uses it
		count := map[string]int{}   // how many hosts report each pair
		for _, h := range hs {
			for l := range strings.Lines(wg(h, "preshared-keys")) {
				f := strings.Fields(l)
				if len(f) != 2 || name[f[0]] == "" || len(f[1]) != 44 {
					return fmt.Errorf("%s: %q", h.Name(), l)
				}
				a, b := min(h.Name(), name[f[0]]), max(h.Name(), name[f[0]])
				if other := pair[f[1]]; other != "" && other != a+"-"+b {
					t.Fatalf("%s and %s-%s have the same preshared key", other, a, b)
				}
				pair[f[1]] = a + "-" + b
				count[a+"-"+b]++
			}
		}
		if len(pair) != 3 || len(count) != 3 {
			return fmt.Errorf("%d keys for %d pairs: %v", len(pair), len(count), count)
		}
		return nil
	})
}

// The MTU is the underlay's MTU minus 80 bytes of WireGuard overhead. On a path to a NIC with a lower MTU it is
// reduced to fit, rounded down to WireGuard's padding of 16 bytes.
func TestMTUFollowsUnderlay(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	if _, stderr, err := hs[1].Run("ip", "link", "set", "eth0", "mtu", "1400"); err != nil {
		t.Fatal(stderr)
	}
	launchMesh(t, hs)
	waitPeers(t, hs...)
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")

	for i, want := range []string{"mtu=1312", "mtu=1320"} {
		eventually(t, 10*time.Second, hs[i].Name()+" has "+want, func() error {
			if out := do(t, hs[i], "status", "connections"); !strings.Contains(out, want) {
				return errText(out)
			}
			return nil
		})
	}
	linkMTU := regexp.MustCompile(` mtu (\d+) `)
	for what, run := range map[string]func() (string, string, error){
		"ethwe":  func() (string, string, error) { return b.Run("ip", "link", "show", "ethwe") },
		"weftwg": func() (string, string, error) { return hs[1].Run("ip", "link", "show", "weftwg") },
	} {
		out, stderr, err := run()
		if m := linkMTU.FindStringSubmatch(out); err != nil || m == nil || m[1] != "1320" {
			t.Errorf("%s does not have mtu 1320: %v\n%s%s", what, err, out, stderr)
		}
	}

	// A packet of exactly the MTU gets through.
	if out, _, err := b.Run("busybox", "ping", "-c", "1", "-W", stretchedSeconds(2), "-s", "1292", a.addr); err != nil {
		t.Errorf("a packet of 1,320 bytes does not get through: %v\n%s", err, out)
	}

	// The container's MTU follows each change promptly, long before the next periodic reconciliation.
	for _, under := range []int{1380, 1360, 1390, 1350} {
		if _, stderr, err := hs[1].Run("ip", "link", "set", "eth0", "mtu", fmt.Sprint(under)); err != nil {
			t.Fatal(stderr)
		}
		eventually(t, 10*time.Second, "the container's MTU follows", func() error {
			out, _, err := b.Run("ip", "link", "show", "ethwe")
			if want := fmt.Sprintf(" mtu %d ", under-80); err == nil && !strings.Contains(out, want) {
				return errText("not" + want + out)
			}
			return err
		})
	}
}

// taken binds a TCP port on a host as another program would.
func taken(t *testing.T, h *netlab.Host, addr string) (free func()) {
	t.Helper()
	network := "tcp4"
	if strings.HasPrefix(addr, "[") {
		network = "tcp6"
	}
	var l net.Listener
	if err := h.Do(func() (err error) { l, err = net.Listen(network, addr); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return func() { l.Close() }
}

// processesOf lists the processes in a host's network namespace, by command line.
func processesOf(t *testing.T, h *netlab.Host) []string {
	t.Helper()
	var netns string
	if err := h.Do(func() (err error) { netns, err = os.Readlink("/proc/thread-self/ns/net"); return err }); err != nil {
		t.Fatal(err)
	}

	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, d := range dirs {
		if ns, err := os.Readlink(d + "/ns/net"); err != nil || ns != netns {
			continue
		}
		b, err := os.ReadFile(d + "/cmdline")
		if err == nil && len(b) > 0 {
			found = append(found, strings.TrimSpace(strings.ReplaceAll(string(b), "\x00", " ")))
		}
	}
	return found
}

// nothingRuns waits until neither a process nor a tunnel of weft is on the host.
func nothingRuns(t *testing.T, h *netlab.Host) {
	t.Helper()
	eventually(t, 5*time.Second, "nothing of weft is left on "+h.Name(), func() error {
		var errs []error
		for _, p := range processesOf(t, h) {
			if strings.HasPrefix(p, weft) {
				errs = append(errs, fmt.Errorf("process %s", p))
			}
		}
		if out, _, err := h.Run("ip", "link", "show", "weftwg"); err == nil {
			errs = append(errs, errText(out))
		}
		return errors.Join(errs...)
	})
}

// nothingIsLeft checks that a failed launch has left the host unchanged.
func nothingIsLeft(t *testing.T, h *netlab.Host) {
	t.Helper()
	nothingRuns(t, h)
	if out, _, err := h.Run("ls", "-A", filepath.Dir(stateFile)); err == nil && out != "" {
		t.Errorf("files remain in the state directory:\n%s", out)
	}
	if out, _, err := h.Run("ip", "link", "show", "weft"); err == nil {
		t.Errorf("the bridge remains: %s", out)
	}
}

// A launch that cannot bind its ports, or is interrupted, leaves the host unchanged.
func TestFailedLaunchLeavesNoTrace(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	do(t, hs[0], "launch")
	if ps := processesOf(t, hs[0]); !strings.Contains(strings.Join(ps, "\n"), weft) {
		t.Fatalf("the running router is missing from %q", ps)
	}

	// Weave Net uses the first three ports.
	for _, addr := range []string{":6783", "127.0.0.1:6784", "127.0.0.1:6782", "[::]:6796"} {
		free := taken(t, hs[1], addr)
		refused(t, hs[1], []string{"launch"}, addr[len(addr)-4:])
		nothingIsLeft(t, hs[1])
		free()
	}
	refused(t, hs[1], []string{"status"}, "not running")

	// The host has neither created nor joined a mesh.
	if err := hs[1].WriteFile("/run/token", []byte(do(t, hs[0], "token")), 0o600); err != nil {
		t.Fatal(err)
	}
	// The cut makes the launch wait for a reply.
	if err := lab.Cut(hs[0], hs[1]); err != nil {
		t.Fatal(err)
	}
	for _, there := range []string{stateFile, "/var/lib/weft/token", "/run/weft/weft.sock"} {
		launch, err := hs[1].Start("interrupted", weft, "launch", "--token-file", "/run/token", hs[0].Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, 10*time.Second, there+" exists", func() error {
			_, err := hs[1].ReadFile(there)
			// Reading a socket fails with ENXIO.
			if errors.Is(err, syscall.ENXIO) {
				return nil
			}
			return err
		})
		if err := launch.Kill(os.Interrupt); err != nil {
			t.Fatal(err)
		}
		ended(t, "an interrupted launch", launch)
		if launch.Wait() == nil {
			t.Errorf("the launch succeeded although it was interrupted when %s appeared: %s", there, launch.Log())
		}
		nothingIsLeft(t, hs[1])
	}

	if err := lab.Heal(hs[0], hs[1]); err != nil {
		t.Fatal(err)
	}
	free := taken(t, hs[1], ":6783")
	refused(t, hs[1], []string{"launch", "--token-file", "/run/token", hs[0].Addr().String()}, "6783")
	nothingRuns(t, hs[1])
	free()

	do(t, hs[1], "launch", do(t, hs[0], "token"))
	do(t, hs[1], "prime")
	waitPeers(t, hs...)
}

// swarm binds Docker Swarm's gossip port on all addresses, as dockerd does, and echoes datagrams.
func swarm(t *testing.T, h *netlab.Host) {
	t.Helper()
	var tcp net.Listener
	var udp net.PacketConn
	err := h.Do(func() (err error) {
		if tcp, err = net.Listen("tcp", ":7946"); err == nil {
			udp, err = net.ListenPacket("udp", ":7946")
		}
		return err
	})
	if err != nil {
		t.Fatalf("%s: Docker Swarm cannot bind its port: %v", h.Name(), err)
	}
	t.Cleanup(func() { tcp.Close(); udp.Close() })

	// The goroutine exits when the socket is closed.
	go func() {
		b := make([]byte, 100)
		for {
			n, from, err := udp.ReadFrom(b)
			if err != nil {
				return
			}
			udp.WriteTo(b[:n], from)
		}
	}()
}

// Docker Swarm and weft coexist on a host, whichever starts first, and each receives its own traffic.
func TestCoexistsWithDockerSwarm(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	swarm(t, hs[0])
	launchMesh(t, hs)
	swarm(t, hs[1])
	waitPeers(t, hs...)

	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 2)
	resolves(t, hs[0], 5*time.Second, "b.weft.local", b.addr)

	for i, h := range hs {
		other := hs[1-i].Addr().String()
		err := h.Do(func() error {
			c, err := net.Dial("udp", net.JoinHostPort(other, "7946"))
			if err != nil {
				return err
			}
			defer c.Close()
			c.SetDeadline(time.Now().Add(10 * time.Second))
			if _, err = c.Write([]byte("swarm")); err == nil {
				_, err = c.Read(make([]byte, 10))
			}
			return err
		})
		if err != nil {
			t.Errorf("%s does not reach the other's Swarm: %v", h.Name(), err)
		}
	}

	// weft's gossip still works: it announces a stop immediately.
	do(t, hs[1], "stop")
	eventually(t, 5*time.Second, "the peer is marked as left", func() error {
		r, err := reportOf(hs[0])
		for _, p := range r.Router.Peers {
			if !p.Self && p.State != "left" {
				return fmt.Errorf("%+v", p)
			}
		}
		return err
	})
}

// If the operator's firewall drops mesh traffic, `weft attach` and `weft status` name the chain and print the command
// that opens it.
func TestBlockingFirewallIsReported(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "nft")
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	if _, stderr, err := h.Run("nft", "add table inet mine; add chain inet mine transit { type filter hook forward priority 0; policy drop; }"); err != nil {
		t.Fatal(stderr)
	}
	do(t, h, "launch")
	w, err := h.Workload("a")
	if err != nil {
		t.Fatal(err)
	}

	attach := func() string {
		t.Helper()
		out, stderr, err := h.Run(weft, "attach", "netns:"+w.NetNSPath())
		if err != nil || !strings.HasPrefix(out, "10.") {
			t.Fatalf("weft attach: %v, stdout %q; want an address\n%s", err, out, stderr)
		}
		return stderr
	}

	const chain = "chain transit of table inet mine"
	hint := regexp.MustCompile(`try: (nft 'insert rule inet mine transit [^']* accept')`)
	for what, said := range map[string]string{"weft attach": attach(), "weft status": do(t, h, "status")} {
		m := hint.FindStringSubmatch(said)
		if m == nil || !strings.Contains(said, chain) {
			t.Fatalf("%s does not name the blocking chain and how to open it:\n%s", what, said)
		}
		if what == "weft status" {
			if _, stderr, err := h.Run("sh", "-c", m[1]); err != nil {
				t.Fatalf("%s: %s", m[1], stderr)
			}
		}
	}

	// The router traces the firewall in the background.
	stopsReporting(t, h, "weft status", chain)
	if said := attach(); said != "" {
		t.Errorf("weft attach still reports:\n%s", said)
	}
}

// Users other than root can look at the mesh. Other commands fail with a clear error, and change nothing.
func TestNotRoot(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "setpriv")
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	b, err := os.ReadFile(weft)
	if err != nil {
		t.Fatal(err)
	}
	// Other users can read and execute this path.
	const public = "/run/public-weft"
	if err := h.WriteFile(public, b, 0o755); err != nil {
		t.Fatal(err)
	}
	nobody := func(args ...string) []string {
		return append([]string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", public}, args...)
	}

	if out, stderr, err := h.Run(nobody("version")...); err != nil || !strings.Contains(out, "weft") {
		t.Fatalf("the user nobody cannot run weft at all: %v\n%s", err, stderr)
	}
	for _, verb := range []string{"launch", "stop", "reset", "demo"} {
		refusedCommand(t, h, nobody(verb), "root", "sudo weft "+verb)
	}
	if ps := processesOf(t, h); strings.Contains(strings.Join(ps, " "), public) {
		t.Errorf("left running: %q", ps)
	}

	sh(t, h, "umask 077; "+public+" launch --http-addr 127.0.0.1:7784")
	for _, verb := range []string{"connect", "forget"} {
		refusedCommand(t, h, nobody(verb, do(t, h, "token")), "sudo would log the token", h.Addr().String())
	}

	// Only Docker's users may read, until a setting admits all.
	const inGroup = "setpriv --reuid=65534 --regid=65534 --groups=4711 "
	sh(t, h, "install -m 660 -g 4711 /dev/null /var/run/docker.sock && "+inGroup+public+" hosts")
	sh(t, h, inGroup+public+" events")
	sh(t, h, "rm /var/run/docker.sock")
	runHint(t, h, hintFor(t, h, strings.Join(nobody("hosts"), " "), "permission denied", "weft set"))
	for verb, want := range map[string]string{
		"status":     "(host1)",
		"hosts":      "host1",
		"networks":   "10.32.0.0/12",
		"containers": "ADDRESSES",
		"services":   "VIRTUAL IP",
		"denied":     "denied",
	} {
		if out, stderr, err := h.Run(nobody(verb)...); err != nil || !strings.Contains(out, want) {
			t.Errorf("weft %s as nobody: %v, want output with %q\n%s%s", verb, err, want, out, stderr)
		}
		if out, stderr, err := h.Run(nobody(verb, "--json")...); err != nil || !json.Valid([]byte(out)) {
			t.Errorf("weft %s --json as nobody: %v\n%s%s", verb, err, out, stderr)
		}
	}
	for _, verb := range []string{"token", "doctor", "stop"} {
		refusedCommand(t, h, nobody(verb), "permission")
	}

	refusedCommand(t, h, nobody("events"), "only root and Docker's users", "sudo weft events")

	// The router still runs, because the stop was refused.
	do(t, h, "set", "--http-addr=")
	refusedCommand(t, h, nobody("status"), "permission", "--http-addr")
}
