package wireguard

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"weft/internal/ipnet"
)

// ErrGone indicates that the device process has died or the interface was deleted. Call [Open] to create a new
// device.
var ErrGone = errors.New("the WireGuard device is gone")

// deviceControl reads and configures a kernel or userspace device by name.
type deviceControl struct {
	name        string
	client      *wgctrl.Client
	callPending atomic.Bool // a call is in progress, possibly one that has timed out
	readBuffer  []byte      // for readUserspace
	inlineCalls bool        // call without a goroutine or timeout, for tests whose namespace is bound to a thread
}

func newControl(name string, inline bool) (*deviceControl, error) {
	client, err := wgctrl.New()
	if err != nil {
		return nil, err
	}
	return &deviceControl{name: name, client: client, inlineCalls: inline}, nil
}

// findDevice returns the kind and state of the device, or "" if there is none. An unresponsive device is an error.
func (c *deviceControl) findDevice() (Datapath, *snapshot, error) {
	var d *wgtypes.Device
	found, err := c.tryRead(func() (err error) {
		d, err = c.client.Device(c.name)
		return err
	})
	switch {
	case !found:
		return "", nil, err
	case d.Type == wgtypes.LinuxKernel:
		return Kernel, snapshotOf(d), nil
	}
	return Userspace, snapshotOf(d), nil
}

// findUserspace is like findDevice for a device that is known not to be the kernel's.
func (c *deviceControl) findUserspace() (Datapath, *snapshot, error) {
	var s *snapshot
	found, err := c.tryRead(func() (err error) {
		s, err = c.readUserspace()
		return err
	})
	if !found {
		return "", nil, err
	}
	return Userspace, s, nil
}

// tryRead runs read, which reads the device, and reports whether the device exists. A device that is gone is no error.
func (c *deviceControl) tryRead(read func() error) (found bool, err error) {
	// Inline calls have no timeout, so the device is probed first.
	if c.inlineCalls {
		if err := checkResponsive(c.name); err != nil && !errors.Is(err, ErrGone) {
			return false, err
		}
	}
	if err = c.callWithTimeout(read); err != nil && !errors.Is(err, ErrGone) {
		return false, fmt.Errorf("read WireGuard device %s: %w", c.name, err)
	}
	return err == nil, nil
}

// configure changes the device.
func (c *deviceControl) configure(cfg wgtypes.Config) error {
	return c.callWithTimeout(func() error { return c.client.ConfigureDevice(c.name, cfg) })
}

// callWithTimeout runs f, a single wgctrl call, with a timeout. wgctrl has none, so a stopped or deadlocked device
// process would hang the router. A call that times out stays in its goroutine until the process resumes or dies, and no
// other call is made until then.
func (c *deviceControl) callWithTimeout(f func() error) error {
	var err error
	if c.inlineCalls {
		err = f()
	} else {
		if c.callPending.Swap(true) {
			return unresponsiveError(c.name)
		}

		// The channel is buffered, so that the goroutine can exit after the caller has given up.
		done := make(chan error, 1)
		go func() {
			err := f()
			c.callPending.Store(false)
			done <- err
		}()

		timeout := time.NewTimer(answerTimeout)
		defer timeout.Stop()
		select {
		case err = <-done:
		case <-timeout.C:
			return unresponsiveError(c.name)
		}
	}

	if isGone(err) {
		return ErrGone
	}
	return err
}

// isGone reports whether an error from wgctrl means that the device does not exist: there is no interface and no
// socket, the socket is stale, or the process died during the call.
func isGone(err error) bool {
	gone := []error{os.ErrNotExist, ErrGone, unix.ECONNREFUSED, unix.ECONNRESET, unix.EPIPE, unix.ENODEV, io.EOF}
	for _, e := range gone {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// applyStep applies one step to the device.
func (c *deviceControl) applyStep(step deviceStep) error {
	key := wgtypes.Key(step.key)
	switch step.verb {
	case stepRemove:
		return c.setPeer(wgtypes.PeerConfig{PublicKey: key, Remove: true})
	case stepDrop:
		// Older kernels and wgctrl cannot remove a single allowed IP, so a temporary peer with a random key takes the
		// IPs and is then removed. Both happen in one call, because another peer's wider prefix may cover the same
		// addresses, and its packets would be lost in between. rand.Read never fails.
		rand.Read(key[:])
		return c.configure(
			wgtypes.Config{
				Peers: []wgtypes.PeerConfig{
					{PublicKey: key, AllowedIPs: toIPNets(step.allowedIPs)},
					{PublicKey: key, Remove: true},
				},
			},
		)
	}

	// Adding and updating differ only in UpdateOnly. The allowed IPs are added to those that the peer has.
	cfg := wgtypes.PeerConfig{
		PublicKey:                   key,
		UpdateOnly:                  step.verb == stepUpdate, // do not recreate a concurrently removed peer
		PresharedKey:                (*wgtypes.Key)(step.psk),
		PersistentKeepaliveInterval: step.keepalive,
		AllowedIPs:                  toIPNets(step.allowedIPs),
	}
	if step.endpoint.IsValid() {
		cfg.Endpoint = net.UDPAddrFromAddrPort(step.endpoint)
	}
	return c.setPeer(cfg)
}

func (c *deviceControl) setPeer(p wgtypes.PeerConfig) error {
	return c.configure(wgtypes.Config{Peers: []wgtypes.PeerConfig{p}})
}

func toIPNets(ps []netip.Prefix) []net.IPNet {
	out := make([]net.IPNet, 0, len(ps))
	for _, p := range ps {
		out = append(out, *ipnet.From(p))
	}
	return out
}

func toPrefixes(ns []net.IPNet) []netip.Prefix {
	out := make([]netip.Prefix, 0, len(ns))
	for _, n := range ns {
		a, ok := netip.AddrFromSlice(n.IP)
		ones, bits := n.Mask.Size()
		if ok && bits > 0 {
			out = append(out, netip.PrefixFrom(a.Unmap(), ones))
		}
	}
	return out
}
