package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"weft/peer"
)

// Device controls a WireGuard device that runs independently of this process. It is safe for concurrent use. Once
// the device no longer exists, every method except Close returns [ErrGone].
type Device struct {
	opts     Options
	kind     Datapath
	childPID int // pid of the device process if this process started it, for reaping

	mu      sync.Mutex     // one change at a time; guards the field below
	control *deviceControl // nil: closed
}

// Kind is Kernel or Userspace.
func (d *Device) Kind() Datapath { return d.kind }

// readLocked reads the device, and sets its private key and port if they differ from the options, as on a new device or
// after wg(8) has changed them. The snapshot is from before that correction.
func (d *Device) readLocked() (*snapshot, error) {
	if d.control == nil {
		return nil, os.ErrClosed
	}

	// findDevice handles either kind of device, but findUserspace is much cheaper for a userspace one.
	find := d.control.findDevice
	if d.kind == Userspace {
		find = d.control.findUserspace
	}
	kind, current, err := find()
	if err != nil {
		return nil, err
	}

	// The device has disappeared, or one of the other kind has taken its name. If its process was a child of this one,
	// collect the zombie.
	if kind != d.kind {
		reapChild(d.childPID)
		return nil, ErrGone
	}

	// Set only what differs, because setting the key ends all sessions and setting the port reopens the sockets.
	var cfg wgtypes.Config
	if current.privateKey != d.opts.PrivateKey {
		cfg.PrivateKey = (*wgtypes.Key)(&d.opts.PrivateKey)
	}
	if current.listenPort != d.opts.ListenPort {
		if err := checkPortFree(d.opts.ListenPort); err != nil {
			return nil, err
		}
		cfg.ListenPort = &d.opts.ListenPort
	}
	if cfg.PrivateKey == nil && cfg.ListenPort == nil {
		return current, nil
	}

	if err := d.control.configure(cfg); err != nil {
		return nil, fmt.Errorf("set key and port of %s: %w", d.opts.Interface, err)
	}
	return current, nil
}

// Set reconciles the device's peers with want. It is idempotent, and unchanged peers keep their sessions. It
// continues after errors and returns all of them. Each key and allowed IP may appear only once in want, and this
// host's own key must not appear.
func (d *Device) Set(want []PeerConfig) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	current, err := d.readLocked()
	if err != nil {
		return fmt.Errorf("set peers: %w", err)
	}

	var errs []error
	for _, step := range planSteps(current.peerStates(), sortedStates(want)) {
		d.opts.Log.Debug("change device", "step", step.String())
		if err := d.control.applyStep(step); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", step, err))
			// Without a device, the remaining steps would all fail too.
			if errors.Is(err, ErrGone) {
				break
			}
		}
	}
	return errors.Join(errs...)
}

// Status returns the state of the device's peers, sorted by public key.
func (d *Device) Status() ([]PeerStatus, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	dev, err := d.readLocked()
	if err != nil {
		return nil, fmt.Errorf("read peers: %w", err)
	}

	out := make([]PeerStatus, len(dev.peers))
	for i, p := range dev.peers {
		out[i] = PeerStatus{
			PublicKey:     p.PublicKey,
			Endpoint:      p.Endpoint,
			AllowedIPs:    p.AllowedIPs,
			LastHandshake: p.lastHandshake,
			RxBytes:       p.rxBytes,
			TxBytes:       p.txBytes,
		}
	}
	return out, nil
}

// ResetSession removes a peer and adds it again with the same configuration, but with the endpoint at unless that is
// zero. This ends its session, so that no packet of it can make the device roam back. It also clears the latest
// handshake timestamp, which blocks all later handshakes if the peer's clock was ahead (WireGuard paper, section 5.1).
func (d *Device) ResetSession(pub peer.Key, at netip.AddrPort) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	state, err := d.readLocked()
	if err != nil {
		return fmt.Errorf("renew peer %s: %w", pub, err)
	}

	for _, current := range state.peerStates() {
		if current.PublicKey != pub {
			continue
		}

		// WireGuard has no operation that ends a session, so the peer is removed and then added as it was.
		current.Endpoint = cmp.Or(at, current.Endpoint)
		for _, step := range []deviceStep{{verb: stepRemove, key: pub}, addAgainStep(current)} {
			if err := d.control.applyStep(step); err != nil {
				return fmt.Errorf("renew peer: %s: %w", step, err)
			}
		}
		return nil
	}
	return fmt.Errorf("renew peer %s: no such peer on the device", pub)
}

// SetEndpoint changes a peer's endpoint without ending its session.
func (d *Device) SetEndpoint(pub peer.Key, at netip.AddrPort) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.control == nil {
		return os.ErrClosed
	}
	if err := d.control.applyStep(deviceStep{verb: stepUpdate, key: pub, endpoint: at}); err != nil {
		return fmt.Errorf("send to peer %s at %v: %w", pub, at, err)
	}
	return nil
}

// Close releases the handle. The device keeps running.
func (d *Device) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.control == nil {
		return nil
	}
	err := d.control.client.Close()
	d.control = nil
	return err
}

// Remove deletes the named device without opening it, for stopping weft while no router runs. It uses only
// Interface, RunDir and Links. It succeeds if there is no device, and leaves a non-WireGuard interface alone.
func Remove(ctx context.Context, opts Options) error {
	ctl, err := newControl(opts.Interface, opts.inlineCalls)
	if err != nil {
		return fmt.Errorf("remove WireGuard device %s: %w", opts.Interface, err)
	}
	defer ctl.client.Close()

	kind, _, err := ctl.findDevice()
	if proc, procErr := readPIDFile(opts.RunDir); procErr == nil && proc.isAlive() {
		// The process must be stopped even if its control socket does not answer.
		kind = Userspace
	} else if err != nil {
		return fmt.Errorf("remove WireGuard device %s: %w", opts.Interface, err)
	}

	// Without a device, only the files of a killed process may remain.
	d := &Device{opts: opts, kind: kind}
	if kind == "" {
		return d.removeStaleFiles()
	}
	return d.Remove(ctx)
}

// Remove deletes the kernel interface, or stops the device process and waits for it, and then releases the handle.
// It succeeds if the device no longer exists.
func (d *Device) Remove(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err := d.destroy(ctx)
	if err != nil {
		err = fmt.Errorf("remove WireGuard device %s: %w", d.opts.Interface, err)
	}
	return errors.Join(err, d.Close())
}

// destroy deletes the kernel interface, or ends the device process and waits until it has left nothing behind.
func (d *Device) destroy(ctx context.Context) error {
	if d.kind == Kernel {
		return d.opts.Links.DeleteLink(d.opts.Interface)
	}

	proc, err := readPIDFile(d.opts.RunDir)
	if err == nil && proc.isAlive() {
		err := proc.stop(ctx)
		// Without CAP_KILL, as under the unit of 0.15.0, root cannot signal a confined process.
		if errors.Is(err, os.ErrPermission) {
			err = d.opts.Links.DeleteLink(d.opts.Interface)
		}
		if err != nil {
			return err
		}
	} else if checkResponsive(d.opts.Interface) == nil {
		// The pid file is missing or belongs to another pid namespace. The process exits when its interface is
		// deleted.
		if err := d.opts.Links.DeleteLink(d.opts.Interface); err != nil {
			return err
		}
	}
	return d.waitGone(ctx)
}

// waitGone waits until the interface, the control socket and the process are gone, and then removes the stale files.
func (d *Device) waitGone(ctx context.Context) error {
	for {
		err := checkResponsive(d.opts.Interface)
		// The lookup fails once the interface is gone.
		_, linkErr := net.InterfaceByName(d.opts.Interface)
		if errors.Is(err, ErrGone) && linkErr != nil {
			if exited := reapChild(d.childPID); exited {
				break
			}
		}
		if sleepBetweenPolls(ctx) != nil {
			return fmt.Errorf("wait for its process to exit: %w", ctx.Err())
		}
	}
	return d.removeStaleFiles()
}

// removeStaleFiles removes the control socket and the pid file, which a killed or confined process leaves behind.
func (d *Device) removeStaleFiles() error {
	// The directory goes with weft's socket, unless another device has a socket there.
	if os.Remove(socketPath(d.opts.Interface)) == nil {
		os.Remove(socketDir)
	}

	for _, path := range []string{socketPath(d.opts.Interface), pidPath(d.opts.RunDir)} {
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}
