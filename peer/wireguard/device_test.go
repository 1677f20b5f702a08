package wireguard

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/internal/hint"
	"weft/peer"
)

func TestRemove(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	dev := h.open()
	proc := mustProcess(t, h)

	for range 2 {
		h.must("remove", func() error { return dev.Remove(t.Context()) })
		if proc.isAlive() {
			t.Error("the device process is still running")
		}
		if err := unix.Kill(proc.pid, 0); err == nil {
			t.Error("the device process is a zombie")
		}
		h.must("look", func() error {
			if _, err := net.InterfaceByName("weftwg"); err == nil {
				t.Error("the link still exists")
			}
			if _, err := os.Stat(socketPath("weftwg")); err == nil {
				t.Error("the socket still exists")
			}
			if _, err := os.Stat(pidPath(h.runDir)); err == nil {
				t.Error("the PID file still exists")
			}
			return nil
		})
	}

	// If the pid file is lost, deleting the link stops the process.
	dev = h.open()
	proc = mustProcess(t, h)
	os.Remove(pidPath(h.runDir))
	h.must("remove", func() error { return dev.Remove(t.Context()) })
	eventually(t, "the process ends", func() bool { reapChild(proc.pid); return !proc.isAlive() })
}

// Removal works without a Device, as for "weft stop" after the router was killed.
func TestRemoveOffline(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	remove := func() {
		t.Helper()
		h.must("remove", func() error { return Remove(t.Context(), h.options()) })
		h.must("look", func() error {
			if _, err := net.InterfaceByName("weftwg"); err == nil {
				t.Error("the link still exists")
			}
			if _, err := os.Stat(socketPath("weftwg")); err == nil {
				t.Error("the socket still exists")
			}
			return nil
		})
	}

	// At first there is nothing to remove.
	remove()

	h.open().Close()
	proc := mustProcess(t, h)
	remove()
	if proc.isAlive() {
		t.Error("the device process is still running")
	}

	h.open().Close()
	proc = mustProcess(t, h)
	if err := unix.Kill(proc.pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is dead", func() bool { return !proc.isAlive() })
	// This call removes the leftovers of the killed process.
	remove()

	h.must("bridge", func() error { return netlink.LinkAdd(&netlink.Bridge{Name: "weftwg"}) })
	h.must("remove", func() error { return Remove(t.Context(), h.options()) })
	h.must("look", func() error { _, err := net.InterfaceByName("weftwg"); return err })
}

// If the device is killed, or loses its link or its socket, the next Open creates a new one.
func TestDeviceDies(t *testing.T) {
	t.Parallel()
	a, b, da, _ := tunnel(t)
	for _, tc := range []struct {
		name string
		harm func() error
	}{
		{"process killed", func() error { return unix.Kill(mustProcess(t, a).pid, unix.SIGKILL) }},
		{"link deleted", func() error { return links{}.DeleteLink("weftwg") }},
		{"socket removed", func() error { return os.Remove(socketPath("weftwg")) }},
	} {
		p := mustProcess(t, a)
		a.must(tc.name, tc.harm)
		eventually(t, tc.name+": ErrGone", func() bool { _, err := a.status(da); return errors.Is(err, ErrGone) })
		if err := a.do(func() error { return da.Set(nil) }); !errors.Is(err, ErrGone) {
			t.Errorf("%s: Set = %v, want ErrGone", tc.name, err)
		}

		d := a.open()
		if now := mustProcess(t, a); now == p {
			t.Errorf("%s: Open reused the dead process %v, want a new one", tc.name, p)
		}
		a.must("close", da.Close)
		*da = Device{opts: d.opts, kind: d.kind, control: d.control, childPID: d.childPID}
		a.must("set", func() error { return da.Set([]PeerConfig{b.peerOf()}) })
		a.up()
		load(t, a, b)()
	}
}

// It cannot run in parallel: a process that another test starts would keep the closed port in use until its exec.
func TestOpenErrors(t *testing.T) {
	h := newHost(t, "a")
	opts := h.options()
	opts.Datapath = Kernel
	opts.Links = noKernel{}
	_, err := h.try(opts)
	mustHint(t, err, "this kernel has no WireGuard", "modprobe wireguard")

	opts.Links = broken{}
	opts.Datapath = Auto
	_, err = h.try(opts)
	mustHint(t, err, "no permission", "")

	foreign := &netlink.Bridge{Name: "weftwg"}
	h.must("bridge", func() error { return netlink.LinkAdd(foreign) })
	_, err = h.try(h.options())
	mustHint(t, err, "interface weftwg exists and is not a WireGuard device", "ip link delete weftwg")
	var pid int
	h.do(func() error { pid, err = startProcess(t.Context(), h.options()); return nil })
	mustHint(t, err, "create interface weftwg: it already exists", "ip link delete weftwg")
	if pid != 0 {
		t.Errorf("startProcess returned the PID %d with its error, want 0", pid)
	}
	h.must("no bridge", func() error { return netlink.LinkDel(foreign) })

	c := h.listen(netip.MustParseAddrPort("0.0.0.0:6783"))
	_, err = h.try(h.options())
	mustHint(t, err, "listen on UDP port 6783: the port is in use", "ss -lunp")
	h.must("look", func() error {
		if _, err := net.InterfaceByName("weftwg"); err == nil {
			t.Error("the link is left behind")
		}
		return nil
	})
	c.Close()

	opts = h.options()
	opts.Executable = []string{"/bin/false"}
	opts.Datapath = Userspace
	_, err = h.try(opts)
	mustHint(t, err, "it exited with exit status 1 (see "+logPath(h.runDir)+")", "")
	opts.Executable = []string{"/nowhere/weft"}
	_, err = h.try(opts)
	mustHint(t, err, "/nowhere/weft", "")

	opts = h.options()
	opts.Datapath, opts.Links = Auto, noKernel{}
	d, err := h.try(opts)
	if err != nil || d.Kind() != Userspace {
		t.Fatalf("Open without kernel WireGuard: error %v, want a userspace device", err)
	}
	d.Close()

	opts.Datapath = Kernel
	_, err = h.try(opts)
	mustHint(t, err, "weftwg is running as a userspace device, but a kernel device was requested", "weft stop")
}

// Open corrects the key and port of an adopted device, but never changes its MTU.
func TestOpenReconfiguresAdoptedDevice(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	h.inner = netip.MustParseAddr("10.32.0.1")
	h.open().Close()
	h.up()

	opts := h.options()
	opts.PrivateKey, opts.ListenPort = mustIdentity(t).WireGuardPrivate(), 6784
	d, err := h.try(opts)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	h.must("look", func() error {
		dev, err := d.control.client.Device("weftwg")
		if err == nil && (peer.Key(dev.PrivateKey) != opts.PrivateKey || dev.ListenPort != 6784) {
			t.Errorf("the adopted device has the port %d, want 6784 and the new key", dev.ListenPort)
		}
		return err
	})

	h.must("mtu", func() error {
		link, err := netlink.LinkByName("weftwg")
		if err != nil {
			return err
		}
		if got := link.Attrs().MTU; got != opts.MTU {
			t.Errorf("MTU = %d, want %d", got, opts.MTU)
		}
		return netlink.LinkSetMTU(link, 1300)
	})
	eventually(t, "the device follows the link's MTU", func() bool {
		b, _ := os.ReadFile(logPath(h.runDir))
		return bytes.Contains(b, []byte("MTU updated: 1300"))
	})

	b, err := os.ReadFile(logPath(h.runDir))
	if err != nil || bytes.Contains(b, []byte(opts.PrivateKey.String())) || bytes.Contains(b, []byte("private_key")) {
		t.Errorf("the log has a private key, or is missing (%v)", err)
	}
}

// A stopped device process causes an error, not a hang.
func TestDeviceHangs(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	opts := h.options()
	opts.Executable = append(opts.Executable, "--pdeathsig")
	d, err := h.try(opts)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	proc := mustProcess(t, h)
	if err := unix.Kill(proc.pid, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the process stops", func() bool { st, err := readProcStat(proc.pid); return err == nil && st.State == "T" })
	_, err = h.status(d)
	mustHint(t, err, "has not responded for 3s", "fuser -k")

	h.must("remove", func() error { return d.Remove(t.Context()) })
	if proc.isAlive() {
		t.Error("the device process survived Remove")
	}
}

// A stopped process does not handle SIGTERM, so the hint must name a signal that ends it.
func TestHintForFrozenDevice(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	opts := h.options()
	opts.Executable = append(opts.Executable, "--pdeathsig")
	d, err := h.try(opts)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	proc := mustProcess(t, h)
	if err := unix.Kill(proc.pid, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the process stops", func() bool { st, err := readProcStat(proc.pid); return err == nil && st.State == "T" })
	h.must("remove the socket", func() error { return os.Remove(socketPath(opts.Interface)) })

	_, err = h.try(opts)
	command, ok := strings.CutPrefix(hint.First(err), "stop it and launch again: ")
	if !ok {
		t.Fatalf("error %v has the hint %q", err, hint.First(err))
	}
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	eventually(t, "the process exits", func() bool { return !proc.isAlive() })
}

// A device process that does not become ready is killed.
func TestStartHangs(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	opts := h.options()
	opts.Executable = []string{opts.Executable[0], "hang"}

	h.must("open", func() error {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		// The cancellation waits until the program runs, because the signal would simply kill it before that.
		go func() {
			for sleepBetweenPolls(ctx) == nil {
				if b, _ := os.ReadFile(logPath(h.runDir)); len(b) > 0 {
					cancel()
				}
			}
		}()
		_, err := Open(ctx, opts)
		mustHint(t, err, "it is not ready: context canceled", "")
		return nil
	})
	_, err := readPIDFile(h.runDir)
	if !errors.Is(err, os.ErrNotExist) {
		t.Errorf("readPIDFile after a failed start = %v, want os.ErrNotExist", err)
	}
}

// This covers a wgctrl call that never returns.
func TestCallHangs(t *testing.T) {
	t.Parallel()
	c := &deviceControl{name: "weftwg"}
	free, ended := make(chan struct{}), make(chan struct{})

	err := c.callWithTimeout(func() error { defer close(ended); <-free; return nil })
	mustHint(t, err, "has not responded for 3s", "fuser -k")
	err = c.callWithTimeout(func() error { t.Error("a second call ran while the first hung"); return nil })
	mustHint(t, err, "has not responded for 3s", "fuser -k")

	close(free)
	<-ended
	eventually(t, "calls are made again", func() bool { return c.callWithTimeout(func() error { return nil }) == nil })

	if err := c.callWithTimeout(func() error { return unix.ECONNREFUSED }); !errors.Is(err, ErrGone) {
		t.Errorf("a call that gets ECONNREFUSED returned %v, want ErrGone", err)
	}
}

type noKernel struct{ links }

func (noKernel) AddWireGuard(string) error { return errors.ErrUnsupported }

type broken struct{ links }

func (broken) AddWireGuard(string) error { return errors.New("no permission") }

func mustProcess(t *testing.T, h *testHost) process {
	t.Helper()
	p, err := readPIDFile(h.runDir)
	if err != nil {
		t.Fatal(err)
	}
	return p
}
