package integration

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// systemContainer is root in a user namespace, like an unprivileged LXC container.
type systemContainer struct {
	host *netlab.Host
	pid  string
}

// newSystemContainer starts a container on h, and hands it h's network interface.
func newSystemContainer(t *testing.T, h *netlab.Host) systemContainer {
	t.Helper()
	first, err := h.Start("container", "unshare", "-U", "-r", "-n", "-m", "-u", "sh", "-c", "echo started; exec sleep 3600")
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 10*time.Second, "the container starts", func() error {
		if log := first.Log(); !strings.Contains(log, "started\n") {
			return fmt.Errorf("it has printed %q", log)
		}
		return nil
	})

	c := systemContainer{h, strconv.Itoa(first.Pid())}
	sh(t, h, "ip link set eth0 netns "+c.pid)
	c.sh(t, "mount -t sysfs sys /sys; ip link set lo up; ip link set eth0 up; ip addr add "+h.Addr().String()+"/24 dev eth0")
	return c
}

// try runs a script in the container, where $weft is the binary under test.
func (c systemContainer) try(script string) (string, error) {
	out, stderr, err := c.host.Run("nsenter", "-t", c.pid, "-U", "-n", "-m", "-u", "env", "weft="+weft, "sh", "-ec", script)
	if err != nil {
		return out, fmt.Errorf("%s: %w\n%s%s", script, err, out, stderr)
	}
	return strings.TrimSpace(out), nil
}

func (c systemContainer) sh(t *testing.T, script string) string {
	t.Helper()
	out, err := c.try(script)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// serve attaches a workload that accepts connections on ports 80 and 5432, and returns its address.
func (c systemContainer) serve(t *testing.T, name, attachArgs string) string {
	t.Helper()
	return c.sh(t, fmt.Sprintf(`ip netns add %[1]s
		for port in 80 5432; do ip netns exec %[1]s busybox httpd -p $port -h /run >/dev/null 2>&1; done
		$weft attach %[2]s netns:/run/netns/%[1]s`, name, attachArgs))
}

// A host in a user namespace joins a mesh, passes allowed traffic, and enforces isolation and access rules.
func TestUnprivilegedSystemContainer(t *testing.T) {
	netlab.Require(t, "root", "busybox", "ip", "nft", "nsenter", "unshare")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	guest := newSystemContainer(t, hs[1])
	launchMesh(t, hs[:1])
	if err := hs[1].WriteFile("/run/token", []byte(do(t, hs[0], "token")), 0o600); err != nil {
		t.Fatal(err)
	}
	guest.sh(t, "$weft launch --token-file /run/token; $weft prime")

	api, stranger := attachWorkload(t, hs[0], "api"), attachWorkload(t, hs[0], "stranger")
	web, db := guest.serve(t, "web", ""), guest.serve(t, "db", "--allow api:5432")
	apart := guest.serve(t, "apart", "net:10.40.0.0/24")
	rules := []attempt{
		allowed(stranger, web+":80"),
		allowed(api, db+":5432"),
		denied(api, db+":80"),
		denied(stranger, db+":5432"),
		denied(stranger, apart+":80"),
	}
	settles(t, "launched", rules...)
	for _, to := range []string{db, apart} {
		if _, err := guest.try("ip netns exec web busybox nc -w 1 " + to + " 80 </dev/null"); err == nil {
			t.Errorf("web connects to %s:80 on its own host", to)
		}
	}
	guest.sh(t, "ip netns exec db busybox nc -w 30 "+web+" 80 </dev/null")

	// Older kernels accept rewrites in a user namespace.
	_, refusal := guest.try("nft -c 'table ip probe { chain probe { udp dport set 1; }; }'")
	status := guest.sh(t, "$weft status")
	if strings.Contains(status, "forbids rewriting packets") != (refusal != nil) {
		t.Errorf("a rewrite returns %v, but the status is:\n%s", refusal, status)
	}

	// This namespace has no user but root, so a tunnel process cannot become another.
	if strings.Contains(status, "runs as root") != strings.Contains(status, "userspace") {
		t.Errorf("want a Tunnel line if, and only if, WireGuard runs in userspace:\n%s", status)
	}

	client := guest.sh(t, "$weft client add laptop 2>&1")
	if strings.Contains(client, "\nDNS = ") != (refusal == nil) {
		t.Errorf("a rewrite returns %v, but a new client gets DNS: %t", refusal, refusal != nil)
	}

	guest.sh(t, "$weft expose")
	settles(t, "with a client and an exposure", rules...)
	if status := guest.sh(t, "$weft status"); strings.Contains(status, "write table") {
		t.Errorf("the kernel refuses a table:\n%s", status)
	}

	status = guest.sh(t, "$weft set --port-53 leave; busybox httpd -p 53 -h /run >/dev/null 2>&1; $weft status")
	if strings.Contains(status, "cannot redirect its own queries") != (refusal != nil) {
		t.Errorf("a rewrite returns %v, but the status with --port-53 leave is:\n%s", refusal, status)
	}
}

// The sysctls cap the socket buffers in a user namespace, and a launch writes all workloads in one transaction.
//
//weft:stage failures
func TestManyWorkloadsInSystemContainer(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "busybox", "ip", "nft", "nsenter", "unshare")
	guest := newSystemContainer(t, newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0])
	guest.sh(t, "$weft launch")
	db := guest.serve(t, "db", "--allow w1:5432")
	for i := range 200 {
		guest.sh(t, fmt.Sprintf(`ip netns add w%[1]d
			$weft dns-add $($weft attach --allow w%[2]d:80,w%[2]d:443 netns:/run/netns/w%[1]d) netns:/run/netns/w%[1]d -h w%[1]d.weft.local`, i, i+1))
	}

	guest.sh(t, "$weft stop; nft flush ruleset; $weft launch --resume")
	eventually(t, 30*time.Second, "w1 connects to db", func() error {
		_, err := guest.try("ip netns exec w1 busybox nc -w 2 " + db + " 5432 </dev/null")
		return err
	})
	if _, err := guest.try("ip netns exec w2 busybox nc -w 2 " + db + " 5432 </dev/null"); err == nil {
		t.Error("w2 connects to db")
	}
	if log := guest.sh(t, "cat /run/weft/router.log"); strings.Contains(log, "write table") {
		t.Errorf("a write has failed:\n%s", tail(log, 4000))
	}
}
