package wireguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/hint"
	"weft/internal/wait"
	"weft/peer"
)

// LinkAdder creates and deletes network interfaces. Package host implements it.
type LinkAdder interface {
	// AddWireGuard creates a kernel WireGuard interface that is down and has no addresses. It returns
	// errors.ErrUnsupported if the kernel lacks WireGuard.
	AddWireGuard(name string) error
	// DeleteLink deletes an interface of any type. It succeeds if the interface does not exist.
	DeleteLink(name string) error
}

const (
	// startTimeout limits the startup of the device process. changeTimeout limits how long its interface and
	// control socket may take to appear or disappear.
	startTimeout  = 20 * time.Second
	changeTimeout = 5 * time.Second
)

// Options configures [Open].
type Options struct {
	Interface  string // name of the link, 1 to 15 bytes
	ListenPort int    // UDP
	PrivateKey peer.Key
	MTU        int // initial MTU of a new userspace device; package host changes it later through netlink
	Datapath   Datapath
	RunDir     string // for device.pid and device.log of a userspace device
	// Executable is the argv that runs [Serve]; "--interface NAME --mtu N --run-dir DIR --datapath KIND" is appended.
	Executable []string
	Links      LinkAdder
	Log        *slog.Logger

	inlineCalls bool // see deviceControl
}

// DatapathError is returned by [Open] if the running device is not of the requested kind.
type DatapathError struct {
	Interface          string
	Running, Requested Datapath
}

func (e *DatapathError) Error() string {
	return fmt.Sprintf("open WireGuard device: %s is running as a %s device, but a %s device was requested",
		e.Interface, e.Running, e.Requested)
}

// Hint returns the suggested remedy.
func (e *DatapathError) Hint() string {
	return "remove it with 'weft stop' (tunnels are down until the next launch), or launch with --datapath auto"
}

// Open adopts the running device with this name without disturbing its sessions, or creates one. It sets the
// private key and listen port only if they differ, because setting the key ends all sessions and setting the port
// reopens the sockets. It does not change peers, and leaves a new interface down. Errors with a known remedy have
// a Hint() string method.
func Open(ctx context.Context, opts Options) (*Device, error) {
	kind, err := findExisting(ctx, opts)
	if err != nil {
		return nil, fmt.Errorf("open WireGuard device: %w", err)
	}

	// An empty kind means that no device exists yet. Userspace and WireGuardGo adopt each other's devices, so only a
	// mismatch between kernel and userspace is an error.
	dev := &Device{opts: opts, kind: kind}
	if kind == "" {
		if dev.kind, dev.childPID, err = createDevice(ctx, opts); err != nil {
			return nil, fmt.Errorf("create WireGuard device: %w", err)
		}
	} else if opts.Datapath != Auto && (opts.Datapath == Kernel) != (kind == Kernel) {
		return nil, &DatapathError{Interface: opts.Interface, Running: kind, Requested: opts.Datapath}
	}

	err = dev.connectAndConfigure()
	if err == nil {
		return dev, nil
	}

	// A device that this call has created must not be left behind.
	if kind == "" {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeTimeout)
		defer cancel()
		err = errors.Join(err, dev.Remove(ctx))
	}
	dev.Close()
	return nil, fmt.Errorf("open WireGuard device: %w", err)
}

// connectAndConfigure connects to the device and sets its key and port.
func (d *Device) connectAndConfigure() error {
	var err error
	// Create the client after the interface. wgctrl checks for kernel WireGuard only once, and creating the interface
	// may have loaded the module.
	if d.control, err = newControl(d.opts.Interface, d.opts.inlineCalls); err != nil {
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	_, err = d.readLocked()
	return err
}

// findExisting returns the kind of the existing device, or "" if there is none. While a device process is starting or
// exiting, its interface, control socket and pid file disagree, so findExisting polls until they are consistent.
func findExisting(ctx context.Context, opts Options) (Datapath, error) {
	ctl, err := newControl(opts.Interface, opts.inlineCalls)
	if err != nil {
		return "", err
	}
	defer ctl.client.Close()

	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for {
		// kind is empty if neither kernel WireGuard nor a control socket answers to the name.
		kind, _, err := ctl.findDevice()
		if err != nil {
			return "", err
		}

		_, linkErr := net.InterfaceByName(opts.Interface)
		proc, procErr := readPIDFile(opts.RunDir)
		processAlive := procErr == nil && proc.isAlive()
		switch linkExists := linkErr == nil; {
		case kind != "" && linkExists:
			return kind, nil
		case kind == "" && !linkExists && !processAlive:
			return "", nil
		case kind == "" && linkExists && !processAlive:
			return "", hint.Wrap(
				fmt.Errorf("interface %s exists and is not a WireGuard device", opts.Interface),
				fmt.Sprintf("inspect it with 'ip -d link show %s'; if it is unused: ip link delete %s",
					opts.Interface, opts.Interface),
			)
		}

		// The state is still inconsistent. After the timeout, report which half of the device is missing.
		if err := sleepBetweenPolls(ctx); err != nil {
			if kind != "" {
				return "", hint.Wrap(
					fmt.Errorf("%s answers, but its interface is not in this network namespace",
						socketPath(opts.Interface)),
					"give each router its own network namespace and /run, or stop that device's process",
				)
			}
			return "", hint.Wrap(
				fmt.Errorf("device process %d is running but does not respond on %s",
					proc.pid, socketPath(opts.Interface)),
				"stop it and launch again: kill -9 "+strconv.Itoa(proc.pid),
			)
		}
	}
}

// createDevice creates a kernel device or, if the options or the kernel rule that out, starts a device process. It
// returns the pid of that process, for reaping.
func createDevice(ctx context.Context, opts Options) (kind Datapath, childPID int, err error) {
	if opts.Datapath == Auto || opts.Datapath == Kernel {
		switch err := opts.Links.AddWireGuard(opts.Interface); {
		case err == nil:
			return Kernel, 0, nil
		case !errors.Is(err, errors.ErrUnsupported):
			return "", 0, err
		case opts.Datapath == Kernel:
			return "", 0, hint.Wrap(errors.New("this kernel has no WireGuard"),
				"load it with 'modprobe wireguard' (Linux 5.6 or later has it), or launch with --datapath auto")
		}
	}

	childPID, err = startProcess(ctx, opts)
	return Userspace, childPID, err
}

// checkPortFree fails early if the UDP port is in use. wireguard-go binds it only when its interface comes up,
// and can then only log the failure.
func checkPortFree(port int) error {
	for _, network := range []string{"udp4", "udp6"} {
		c, err := net.ListenPacket(network, ":"+strconv.Itoa(port))
		if errors.Is(err, unix.EADDRINUSE) {
			return hint.Wrap(fmt.Errorf("listen on UDP port %d: the port is in use", port),
				fmt.Sprintf("find the process with 'ss -lunp sport = :%d', or launch with another --port", port))
		}
		// Other errors are ignored, as on a host without IPv6.
		if err == nil {
			c.Close()
		}
	}
	return nil
}

// sleepBetweenPolls pauses a loop that waits for a device's socket, interface and process. No one event covers all
// three, so they are polled.
func sleepBetweenPolls(ctx context.Context) error { return wait.Sleep(ctx, 10*time.Millisecond) }
