package integration

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// systemdResolved is where `make test` unpacks systemd-resolved. Installing it would start it on the test machine.
const systemdResolved = "/var/cache/weft-test/systemd-resolved"

// machine is a host or a workload.
type machine interface {
	Run(command ...string) (stdout, stderr string, err error)
	Start(log string, command ...string) (*netlab.Proc, error)
	WriteFile(path string, data []byte, mode os.FileMode) error
}

// startResolved runs systemd-resolved with the given configuration, until the test ends or stop is called. It needs
// its own user, but no D-Bus.
func startResolved(t *testing.T, h machine, conf string) (stop func()) {
	t.Helper()
	for path, line := range map[string]string{
		"/etc/passwd": "systemd-resolve:x:991:991::/:/usr/sbin/nologin\n",
		"/etc/group":  "systemd-resolve:x:991:\n",
	} {
		old, err := os.ReadFile(path)
		if err == nil {
			err = h.WriteFile("/run"+path[len("/etc"):], append(old, line...), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		if out, stderr, err := h.Run("mount", "--bind", "/run"+path[len("/etc"):], path); err != nil {
			t.Fatalf("mount: %v\n%s%s", err, out, stderr)
		}
	}

	const setUp = "mkdir -p /etc/systemd /run/systemd/resolve && mount -t tmpfs resolved /etc/systemd && chown 991:991 /run/systemd/resolve"
	if out, stderr, err := h.Run("sh", "-c", setUp); err != nil {
		t.Fatalf("%s: %v\n%s%s", setUp, err, out, stderr)
	}
	if err := h.WriteFile("/etc/systemd/resolved.conf", []byte("[Resolve]\nFallbackDNS=\n"+conf), 0o644); err != nil {
		t.Fatal(err)
	}

	resolved, err := h.Start("systemd-resolved", "sh", "-c", fmt.Sprintf(
		"LD_LIBRARY_PATH=$(echo %[1]s/usr/lib/*/systemd) exec %[1]s/lib/systemd/systemd-resolved", systemdResolved))
	if err != nil {
		t.Fatal(err)
	}
	stop = func() {
		// The process may have exited already.
		_ = resolved.Kill(os.Interrupt)
		<-resolved.Done()
	}
	t.Cleanup(stop)

	eventually(t, 10*time.Second, "systemd-resolved answers", func() error {
		out, stderr, err := h.Run("dig", "+time=1", "+tries=1", "@127.0.0.53", "localhost")
		if err != nil || !strings.Contains(out, "NOERROR") {
			return fmt.Errorf("%w: %s%s\n%s", err, out, stderr, resolved.Log())
		}
		return nil
	})
	return stop
}

// TestSystemdResolved places systemd-resolved in front of weft's DNS server, and then behind it. In front, it
// resolves mesh names for the host's own programs. Behind, resolv.conf lists its stub, and weft forwards external
// queries to the upstream servers of systemd-resolved itself.
func TestSystemdResolved(t *testing.T) {
	netlab.Require(t, "root", "dig", "busybox", systemdResolved+"/lib/systemd/systemd-resolved")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "before", "behind", "outside")
	startUpstream(t, hs[2])
	outside := hs[2].Addr().String()

	do(t, hs[0], "launch")
	a := attachWorkload(t, hs[0], "a")
	// By default, systemd-resolved does not forward queries for .local.
	stop := startResolved(t, hs[0], "DNS=169.254.53.1\n")
	for name, want := range map[string]string{"a.weft.internal": a.addr, "a.weft.local": ""} {
		out, stderr, err := hs[0].Run("dig", "+short", "+time="+stretchedSeconds(3), "+tries=2", "@127.0.0.53", name)
		if err != nil || strings.TrimSpace(out) != want {
			t.Errorf("dig %s through systemd-resolved: %v\n%s%s, want %q", name, err, out, stderr, want)
		}
	}

	stop()
	startResolved(t, hs[0], "DNS=169.254.53.1\nDomains=~weft.local ~32.10.in-addr.arpa\n")
	for question, want := range map[string]string{"a.weft.local": a.addr, "-x " + a.addr: "a.weft.local."} {
		out, stderr, err := hs[0].Run(append([]string{"dig", "+short", "+time=" + stretchedSeconds(3), "+tries=2", "@127.0.0.53"}, strings.Fields(question)...)...)
		if err != nil || strings.TrimSpace(out) != want {
			t.Errorf("dig %s through systemd-resolved: %v\n%s%s, want %s", question, err, out, stderr, want)
		}
	}
	if out, _, _ := hs[0].Run("dig", "+time="+stretchedSeconds(3), "+tries=1", "@127.0.0.53", "nobody.weft.local"); !strings.Contains(out, "NXDOMAIN") {
		t.Errorf("an unknown name through systemd-resolved:\n%s", out)
	}

	startResolved(t, hs[1], "DNS="+outside+"\n")
	if err := hs[1].WriteFile("/etc/resolv.conf", []byte("nameserver 127.0.0.53\noptions edns0 trust-ad\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	do(t, hs[1], "launch")
	b := attachWorkload(t, hs[1], "b")
	if out, stderr, err := b.Run("busybox", "nslookup", "www.example.net"); err != nil || !strings.Contains(out, upstreamAnswer) {
		t.Errorf("a container resolves a name outside the domain: %v\n%s%s", err, out, stderr)
	}
	if out := do(t, hs[1], "status"); !strings.Contains(out, "Upstream: "+outside) {
		t.Errorf("weft status does not name the server behind the stub:\n%s", out)
	}
}
