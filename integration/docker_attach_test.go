package integration

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// networkModes checks which containers can be attached.
func networkModes(t *testing.T, h *netlab.Host, to *container) {
	docker := func(args ...string) {
		t.Helper()
		if out, err := h.Docker(args...); err != nil {
			t.Fatalf("docker %v: %v\n%s", args, err, out)
		}
	}
	sleep := []string{"busybox", "sleep", "1000"}
	args := strings.Fields(do(t, h, "dns-args"))
	run := func(name string, flags ...string) {
		t.Helper()
		docker(append(append(append([]string{"run", "-d", "--name", name}, flags...), args...), sleep...)...)
	}

	run("hostmode", "--network", "host")
	refused(t, h, []string{"attach", "hostmode"}, "host's network")

	docker("network", "create", "mine")
	run("usernet", "--network", "mine")
	run("nonet", "--network", "none")
	for _, name := range []string{"usernet", "nonet"} {
		c := &container{host: h, name: name, addr: do(t, h, "attach", name)}
		if _, stderr, _ := h.Run(weft, "attach", name); stderr != "" {
			t.Errorf("repeated weft attach %s printed %q, want no warning", name, stderr)
		}
		for _, at := range []string{to.addr, to.fqdn()} {
			if out, err := c.exec("ping", "-c", "1", "-W", stretchedSeconds(8), at); err != nil {
				t.Errorf("%s pings %s: %v\n%s", name, at, err, out)
			}
		}
		// Without -h, the container has Docker's name.
		resolves(t, h, 5*time.Second, name+".weft.local", c.addr)
	}

	// Attaching a container does not prevent Docker from connecting it to more networks.
	docker("network", "create", "--internal", "inner")
	run("inside", "--network", "inner")
	do(t, h, "attach", "inside")
	docker("network", "connect", "bridge", "inside")

	docker("rename", "usernet", "renamed")
	// The new name resolves whether or not the rename event has arrived.
	resolves(t, h, 10*time.Second, "renamed.weft.local", do(t, h, "attach", "renamed"))
	resolves(t, h, 10*time.Second, "usernet.weft.local")

	docker("run", "-d", "--name", "shared", "--network", "container:nonet", "busybox", "sleep", "1000")
	if got, want := do(t, h, "attach", "shared"), do(t, h, "attach", "nonet"); got != want {
		t.Errorf("container mode: %s, its target has %s", got, want)
	}

	docker("create", "--name", "created", "busybox")
	refused(t, h, []string{"attach", "created"}, "not running")
	refused(t, h, []string{"attach", "nobody"}, "no container nobody")
}

// unattached checks that a container that is only on Docker's network can query weft's DNS server but cannot reach
// the mesh. The server must also answer on Docker's bridge address, which containers from the first release use.
func unattached(t *testing.T, h *netlab.Host, local, remote *container) {
	const own, bridge = "169.254.53.1", "172.17.0.1" // the latter is Docker's default
	if got := do(t, h, "docker-bridge-ip"); got != bridge {
		t.Errorf("docker-bridge-ip prints %q, want %s", got, bridge)
	}

	args := do(t, h, "dns-args")
	loner := startContainer(t, h, "loner", strings.Fields(args)...)
	for _, to := range []*container{local, remote} {
		for _, server := range []string{bridge, own, ""} {
			out, err := loner.exec(strings.Fields("nslookup " + to.fqdn() + " " + server)...)
			if err != nil || !strings.Contains(out, to.addr) || !strings.Contains(out, cmp.Or(server, own)) {
				t.Errorf("nslookup %s %s in a container that is not attached: %v\n%s", to.fqdn(), server, err, out)
			}
		}
		if out, err := loner.exec("ping", "-c", "2", "-i", "0.3", "-W", "1", to.addr); exitCode(err) != 1 || lossOf(out) != "100" {
			t.Errorf("a container that is not attached reaches %s on %s: %v\n%s", to.name, to.host.Name(), err, out)
		}
	}

	// Attaching the container makes the mesh reachable.
	loner.addr = do(t, h, "attach", "loner")
	for _, to := range []*container{local, remote} {
		if out, err := loner.exec("ping", "-c", "1", "-W", stretchedSeconds(2), to.addr); err != nil {
			t.Errorf("loner, attached, pings %s: %v\n%s", to.name, err, out)
		}
	}
}

// startContainer starts a container that sleeps, and does not attach it.
func startContainer(t *testing.T, h *netlab.Host, name string, flags ...string) *container {
	t.Helper()
	args := append([]string{"run", "-d", "--stop-timeout", "0", "--name", name, "-h", name + ".weft.local"}, flags...)
	if out, err := h.Docker(append(args, "busybox", "sleep", "1000")...); err != nil {
		t.Fatalf("%s: docker run: %v\n%s", h.Name(), err, out)
	}
	return &container{host: h, name: name}
}

// attachFlags compares a container attached with flags to one without.
func attachFlags(t *testing.T, h *netlab.Host, plain, remote *container) {
	exec := func(c *container, args ...string) string {
		t.Helper()
		out, err := c.exec(args...)
		if err != nil {
			t.Fatalf("%s: %v: %v\n%s", c.name, args, err, out)
		}
		return out
	}

	const multicast = "224.0.0.0/4"
	if out := exec(plain, "ip", "route"); !strings.Contains(out, multicast+" dev ethwe") {
		t.Errorf("a container has no route for multicast:\n%s", out)
	}
	if out := exec(plain, "cat", "/etc/hosts"); strings.Contains(out, plain.addr) {
		t.Errorf("/etc/hosts was rewritten without --rewrite-hosts:\n%s", out)
	}

	quiet := startContainer(t, h, "quiet")
	quiet.addr = do(t, h, "attach", "--without-dns", "--rewrite-hosts", "--add-host", "db:10.32.3.7", "--no-multicast-route", "quiet")
	if out := exec(quiet, "ping", "-c", "1", "-W", stretchedSeconds(2), remote.addr); lossOf(out) != "0" {
		t.Errorf("quiet pings %s:\n%s", remote.name, out)
	}
	if out := exec(quiet, "ip", "route"); strings.Contains(out, "224.") || !strings.Contains(out, "ethwe") {
		t.Errorf("routes with --no-multicast-route:\n%s", out)
	}

	rewritten := func() error {
		if out := exec(quiet, "cat", "/etc/hosts"); !strings.Contains(out, quiet.addr+"\tquiet") || !strings.Contains(out, "quiet.weft.local") || !strings.Contains(out, "10.32.3.7\tdb") {
			return errText(out)
		}
		return nil
	}
	if err := rewritten(); err != nil {
		t.Errorf("/etc/hosts with --rewrite-hosts lacks %s:\n%v", quiet.addr, err)
	}

	// Docker recreates the file on every start.
	if out, err := h.Docker("restart", "quiet"); err != nil {
		t.Fatalf("docker restart: %v\n%s", err, out)
	}
	eventually(t, 20*time.Second, "/etc/hosts is rewritten again", rewritten)

	if out := do(t, h, "status", "dns"); strings.Contains(out, quiet.addr) || !strings.Contains(out, plain.addr) {
		t.Errorf("names with --without-dns:\n%s", out)
	}
	if got, err := addressesOf(h, quiet.fqdn(), time.Second); err != nil || len(got) != 0 {
		t.Errorf("--without-dns: %s is %v (%v)", quiet.fqdn(), got, err)
	}
	do(t, h, "dns-add", "quiet")
	resolves(t, h, 5*time.Second, quiet.fqdn(), quiet.addr)
}

// resetBesideDocker checks that reset removes all of weft's firewall rules and keeps Docker's.
func resetBesideDocker(t *testing.T, h *netlab.Host) {
	look := func() (found string) {
		for _, c := range []string{"iptables -S", "ip6tables -S", "iptables -t nat -S", "nft list tables", "ip -br link", "ip route show table all"} {
			out, stderr, err := h.Run(strings.Fields(c)...)
			if err != nil {
				t.Fatalf("%s: %v\n%s", c, err, stderr)
			}
			for l := range strings.Lines(out) {
				if strings.Contains(l, "weft") {
					found += c + ": " + l
				}
			}
		}
		return found
	}

	for _, want := range []string{"iptables -S: ", "ip6tables -S: ", "nft list tables: ", "ip -br link: weftwg", "ip -br link: weft "} {
		if found := look(); !strings.Contains(found, want) {
			t.Errorf("a running router has no entry in %q, so the check after the reset would prove nothing:\n%s", want, found)
		}
	}

	do(t, h, "reset")
	if found := look(); found != "" {
		t.Errorf("reset left:\n%s", found)
	}
	for _, c := range []string{"iptables -C FORWARD -j DOCKER-USER", "ip6tables -C INPUT -i lo -j ACCEPT"} {
		if _, stderr, err := h.Run(strings.Fields(c)...); err != nil {
			t.Errorf("reset removed a rule that is not weft's: %s: %v\n%s", c, err, stderr)
		}
	}
}
