package wireguard

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/peer"
)

// tunnel is a pair with open devices that have each other as a peer.
func tunnel(t *testing.T) (a, b *testHost, da, db *Device) {
	t.Helper()
	a, b = newPair(t)
	da, db = connect(t, a, b)
	return a, b, da, db
}

func connect(t testing.TB, a, b *testHost) (da, db *Device) {
	t.Helper()
	da, db = a.open(), b.open()
	t.Cleanup(func() { da.Close(); db.Close() })
	a.must("set", func() error { return da.Set([]PeerConfig{passive(b.peerOf())}) })
	b.must("set", func() error { return db.Set([]PeerConfig{a.peerOf()}) })
	a.up()
	b.up()
	return da, db
}

func handshake(t *testing.T, h *testHost, d *Device, pub peer.Key) time.Time {
	t.Helper()
	st, err := h.status(d)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range st {
		if s.PublicKey == pub {
			return s.LastHandshake
		}
	}
	t.Fatalf("%s does not have the peer", h.name)
	return time.Time{}
}

func noLoss(t *testing.T, stop func() (sent, lost int)) {
	t.Helper()
	sent, lost := stop()
	t.Logf("%d packets sent, %d lost", sent, lost)
	if lost != 0 || sent < 50 {
		t.Errorf("%d of %d packets lost", lost, sent)
	}
}

func TestTunnel(t *testing.T) {
	t.Parallel()
	a, b, da, _ := tunnel(t)
	stop := load(t, a, b)
	if sent, _ := stop(); sent == 0 {
		t.Error("nothing was sent")
	}

	st, err := a.status(da)
	if err != nil {
		t.Fatalf("Status: %v", err)
	}
	if len(st) != 1 {
		t.Fatalf("peers = %+v, want one", st)
	}
	status := st[0]

	t.Run("status", func(t *testing.T) {
		if want := b.id.WireGuardPublic(); status.PublicKey != want {
			t.Errorf("PublicKey = %v, want %v", status.PublicKey, want)
		}
		if want := netip.AddrPortFrom(b.addr, 6783); status.Endpoint != want {
			t.Errorf("Endpoint = %v, want %v", status.Endpoint, want)
		}
		if age := time.Since(status.LastHandshake); age > time.Minute {
			t.Errorf("the last handshake was %v ago, want at most a minute", age)
		}
		if status.RxBytes < 92 {
			t.Errorf("RxBytes = %d, want at least 92", status.RxBytes)
		}
		if status.TxBytes < 148 {
			t.Errorf("TxBytes = %d, want at least 148", status.TxBytes)
		}
		if want := b.peerOf().AllowedIPs; !slices.Equal(status.AllowedIPs, want) {
			t.Errorf("AllowedIPs = %v, want %v", status.AllowedIPs, want)
		}
	})

	if wg, err := exec.LookPath("wg"); err == nil {
		a.must("wg show", func() error {
			out, err := exec.Command(wg, "show", "weftwg").CombinedOutput()
			for _, want := range []string{"peer: " + status.PublicKey.String(), "listening port: 6783"} {
				if !bytes.Contains(out, []byte(want)) {
					t.Errorf("want %q in the output of wg show:\n%s", want, out)
				}
			}
			return err
		})
	}

	old := handshake(t, a, da, status.PublicKey)
	a.must("renew", func() error { return da.ResetSession(status.PublicKey, netip.AddrPort{}) })
	eventually(t, "a new handshake after ResetSession", func() bool { return handshake(t, a, da, status.PublicKey).After(old) })
	noLoss(t, load(t, a, b))

	t.Run("renewing an unknown peer", func(t *testing.T) {
		if err := a.do(func() error { return da.ResetSession(peer.Key{9}, netip.AddrPort{}) }); err == nil {
			t.Error("an unknown peer was renewed")
		}
	})
}

// A router restart does not affect traffic.
func TestRestart(t *testing.T) {
	t.Parallel()
	a, b, da, _ := tunnel(t)
	stop := load(t, a, b)
	pub := b.id.WireGuardPublic()
	before := handshake(t, a, da, pub)
	pid := mustProcess(t, a)

	for range 5 {
		a.must("close", da.Close)
		if _, err := a.status(da); !errors.Is(err, os.ErrClosed) {
			t.Errorf("Status of a closed device = %v, want os.ErrClosed", err)
		}
		d := a.open()
		a.must("set", func() error { return d.Set([]PeerConfig{b.peerOf()}) })
		*da = Device{opts: d.opts, kind: d.kind, control: d.control}
	}
	noLoss(t, stop)
	sameSession(t, a, b, before, handshake(t, a, da, pub))
	if now := mustProcess(t, a); now != pid {
		t.Errorf("the device process is %v after the restart, want %v", now, pid)
	}
}

// The device survives kill -9 of the router's whole process group.
func TestDeviceOutlivesTheRouter(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	db := b.open()
	defer db.Close()
	b.must("set", func() error { return db.Set([]PeerConfig{passive(a.peerOf())}) })
	b.up()

	opts := a.options()
	// These options cannot be encoded as JSON.
	opts.Links, opts.Log = nil, nil
	order, err := json.Marshal(routerOrder{opts, []PeerConfig{b.peerOf()}})
	if err != nil {
		t.Fatal(err)
	}
	router := exec.Command(opts.Executable[0], "router")
	router.Stdin = bytes.NewReader(order)
	router.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	out, err := router.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	a.must("start the router", router.Start)
	defer router.Wait()
	defer unix.Kill(-router.Process.Pid, unix.SIGKILL)
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "up\n" {
		t.Fatalf("the router printed %q, want up", line)
	}
	a.up()
	stop := load(t, a, b)

	if err := unix.Kill(-router.Process.Pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	router.Wait()
	if err := unix.Kill(mustProcess(t, a).pid, unix.SIGHUP); err != nil {
		t.Fatal(err)
	}

	da := a.open()
	defer da.Close()
	at := handshake(t, a, da, b.id.WireGuardPublic())
	a.must("set", func() error { return da.Set([]PeerConfig{b.peerOf()}) })
	noLoss(t, stop)
	sameSession(t, a, b, at, handshake(t, a, da, b.id.WireGuardPublic()))

	p := mustProcess(t, a)
	for _, f := range []string{"cmdline", "environ"} {
		text, err := os.ReadFile("/proc/" + strconv.Itoa(p.pid) + "/" + f)
		if err != nil || bytes.Contains(text, []byte(opts.PrivateKey.String())) {
			t.Errorf("%s of the device process = %q, %v; want it without the private key", f, text, err)
		}
	}
	if sid, err := unix.Getsid(p.pid); err != nil || sid != p.pid {
		t.Errorf("session of the device process = %d, %v; want its own, %d", sid, err, p.pid)
	}
}

// sameSession checks that there was no further handshake. wireguard-go arms its retry timer after it has sent the first
// initiation. If the response arrives in between, as on a busy machine, it retries after 5 s although it has a session.
// Either host may have sent that initiation.
func sameSession(t *testing.T, a, b *testHost, before, now time.Time) {
	t.Helper()
	if now.Equal(before) {
		return
	}
	for _, h := range []*testHost{a, b} {
		if log, _ := os.ReadFile(logPath(h.runDir)); bytes.Contains(log, []byte("Handshake did not complete after")) {
			return
		}
	}
	t.Errorf("the last handshake is at %s, want it unchanged at %s", now, before)
}

// The test changes everything around one session, which must survive.
func TestSetKeepsUnchangedSessions(t *testing.T) {
	t.Parallel()
	a, b, da, _ := tunnel(t)
	changeOthers(t, a, b, da)
}

func changeOthers(t *testing.T, a, b *testHost, da *Device) {
	t.Helper()
	stop := load(t, a, b)
	pub := b.id.WireGuardPublic()
	before := handshake(t, a, da, pub)
	peer := b.peerOf()
	more := netip.MustParsePrefix("10.40.0.0/14")
	third := PeerConfig{PublicKey: mustIdentity(t).WireGuardPublic(), Endpoint: netip.MustParseAddrPort("192.168.48.13:6783"), Keepalive: 25 * time.Second}
	with := func(c PeerConfig, ps ...netip.Prefix) PeerConfig {
		c.AllowedIPs = append(slices.Clone(c.AllowedIPs), ps...)
		// Status returns the allowed IPs in this order.
		slices.SortFunc(c.AllowedIPs, netip.Prefix.Compare)
		return c
	}

	for range 10 {
		for _, want := range [][]PeerConfig{
			{with(peer, more), third}, // a peer joins, an allowed IP is added
			{peer, with(third, more)}, // it moves to the other
			{with(peer, more), third}, // and back
			{peer, third},             // no peer has it
			{peer},                    // the peer leaves
		} {
			a.must("set", func() error { return da.Set(want) })
			st, err := a.status(da)
			if err != nil || len(st) != len(want) {
				t.Fatalf("Status = %v, %v; want %d peers", st, err, len(want))
			}
			for _, w := range want {
				i := slices.IndexFunc(st, func(s PeerStatus) bool { return s.PublicKey == w.PublicKey })
				if i < 0 || !slices.Equal(st[i].AllowedIPs, w.AllowedIPs) {
					t.Fatalf("want %v, have %v", w, st)
				}
			}
		}
	}

	noLoss(t, stop)
	sameSession(t, a, b, before, handshake(t, a, da, pub))
}

// TestKernel runs the kernel's device against a userspace one.
func TestKernel(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	if err := a.do(func() error { return links{}.AddWireGuard("probe") }); errors.Is(err, errors.ErrUnsupported) {
		t.Skip("this kernel has no WireGuard")
	}

	a.kind = Auto
	da, _ := connect(t, a, b)
	if da.Kind() != Kernel {
		t.Fatalf("the datapath auto created a %s device, want a kernel device", da.Kind())
	}
	changeOthers(t, a, b, da)

	stop := load(t, a, b)
	before := handshake(t, a, da, b.id.WireGuardPublic())
	a.must("close", da.Close)
	da = a.open()
	a.must("set", func() error { return da.Set([]PeerConfig{b.peerOf()}) })
	noLoss(t, stop)
	sameSession(t, a, b, before, handshake(t, a, da, b.id.WireGuardPublic()))

	a.must("renew", func() error { return da.ResetSession(b.id.WireGuardPublic(), netip.AddrPort{}) })
	noLoss(t, load(t, a, b))

	a.kind = Userspace
	_, err := a.try(a.options())
	mustHint(t, err, "weftwg is running as a kernel device, but a userspace device was requested", "weft stop")

	a.must("remove", func() error { return da.Remove(t.Context()) })
	a.must("look", func() error {
		if _, err := net.InterfaceByName("weftwg"); err == nil {
			t.Error("the link still exists")
		}
		return nil
	})
}

// When a host takes over addresses adjacent to its own, a wider allowed IP replaces the more specific one. Packets to
// the host must have a route throughout.
func TestWideningAllowedIPsLosesNoPackets(t *testing.T) {
	t.Parallel()
	a, b, da, _ := tunnel(t)
	stop := load(t, a, b)
	for i := range 300 {
		c := b.peerOf()
		c.AllowedIPs[0] = netip.PrefixFrom(b.inner, 32-i%2).Masked()
		a.must("set", func() error { return da.Set([]PeerConfig{c}) })
	}
	noLoss(t, stop)
}
