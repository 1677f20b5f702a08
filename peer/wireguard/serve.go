package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"weft/internal/advice"
	"weft/internal/hint"
	"weft/internal/idle"
	"weft/peer/userspace"
)

// deviceQueues is the number of threads per direction in package userspace. Tests set it, to cover several queues on a
// machine with few cores.
var deviceQueues = min(max(runtime.NumCPU()/2, 1), 4)

// ServeOptions configures the device process.
type ServeOptions struct {
	Interface string   // name of the link
	MTU       int      // initial MTU; the device follows later changes to the interface's MTU
	RunDir    string   // for device.pid
	Datapath  Datapath // WireGuardGo, or else package userspace
	Version   string   // for [FindProcess]; the router expects its own version
	Confine   bool     // make the whole process give up root once the device has started, if it can
	Log       *slog.Logger
}

// Serve runs the device process: userspace WireGuard on a TUN interface, with a control socket in
// /var/run/wireguard. It returns nil when ctx is done, the interface is deleted, or the control socket is removed
// (wireguard-go's convention for stopping). The caller must ignore SIGHUP, so that the device outlives the
// terminal. Serve signals readiness to [Open] through WEFT_DEVICE_READY_FD.
func Serve(ctx context.Context, opts ServeOptions) (err error) {
	reportReady := newReadyReporter()
	// This reports a failed startup. Only the first call has an effect.
	defer func() { reportReady(err) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	dev, err := newServedDevice(ctx, opts)
	if err != nil {
		return err
	}

	// The pid file identifies the interface's owner for as long as the interface exists.
	removePIDFile, err := createPIDFile(opts.RunDir, opts.Version)
	if err != nil {
		return errors.Join(fmt.Errorf("write pid file: %w", err), dev.Close())
	}
	defer removePIDFile()

	// UAPIOpen replaces a stale socket, and fails if another process is listening on it.
	socketFile, err := ipc.UAPIOpen(opts.Interface)
	if err != nil {
		return errors.Join(fmt.Errorf("open control socket %s: %w", socketPath(opts.Interface), err), dev.Close())
	}
	listener, err := ipc.UAPIListen(opts.Interface, socketFile)
	// UAPIListen has duplicated the descriptor.
	socketFile.Close()
	if err != nil {
		return errors.Join(fmt.Errorf("listen on control socket %s: %w", socketPath(opts.Interface), err), dev.Close())
	}

	// Give up root's privileges now, before the device gets its key and handles packets. The process then cannot remove
	// its files when it exits: see removeStaleFiles.
	if opts.Confine {
		if err := confine(); err != nil {
			opts.Log.Warn("cannot give up root's privileges", "err", err)
		}
	}

	var accepting sync.WaitGroup
	listenerClosed := make(chan struct{})
	accepting.Go(func() {
		defer close(listenerClosed)
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			// The goroutine exits when its connection closes.
			go dev.Handle(c)
		}
	})
	// These run in reverse order. Closing the listener ends the accept loop, and the directory is removed only if no
	// other device has a socket there.
	defer os.Remove(socketDir)
	defer accepting.Wait()
	defer dev.Close()
	defer listener.Close()

	opts.Log.Info("device started", "interface", opts.Interface, "mtu", opts.MTU, "pid", os.Getpid())
	reportReady(nil)

	select {
	case <-ctx.Done():
		opts.Log.Info("device stopping on request", "interface", opts.Interface)
	case <-dev.Done():
		opts.Log.Info("device stopping: its interface was deleted", "interface", opts.Interface)
	case <-listenerClosed:
		opts.Log.Info("device stopping: its control socket was removed", "interface", opts.Interface)
	}
	return nil
}

// servedDevice is a device in this process.
type servedDevice interface {
	Handle(net.Conn)       // serves one connection to the control socket
	Done() <-chan struct{} // closed when the device has ended
	Close() error
}

// wireguardGo is a device of golang.zx2c4.com/wireguard.
type wireguardGo struct{ *device.Device }

func (g wireguardGo) Handle(c net.Conn)     { g.IpcHandle(c) }
func (g wireguardGo) Done() <-chan struct{} { return g.Wait() }
func (g wireguardGo) Close() error          { g.Device.Close(); return nil }

// newServedDevice creates the TUN interface, and starts the WireGuard implementation that opts selects on it.
func newServedDevice(ctx context.Context, opts ServeOptions) (servedDevice, error) {
	name := opts.Interface
	// TUNSETIFF would take over a persistent TUN of that name.
	if _, err := net.InterfaceByName(name); err == nil {
		return nil, hint.Wrap(fmt.Errorf("create interface %s: it already exists", name), "ip link delete "+name)
	}

	var dev servedDevice
	var err error
	if opts.Datapath == WireGuardGo {
		var link tun.Device
		if link, err = tun.CreateTUN(name, opts.MTU); err == nil {
			dev = wireguardGo{device.NewDevice(link, new(bind), wireguardLog(opts.Log))}
		}
	} else {
		// Under load, each of the device's threads keeps its scheduler slot (Go's P) while it waits. So the process
		// then needs a slot for each direction of each queue, and some to spare.
		go idle.Run(ctx, max(runtime.GOMAXPROCS(0), 2*deviceQueues+2))
		dev, err = userspace.New(userspace.Options{Interface: name, MTU: opts.MTU, Queues: deviceQueues, Log: opts.Log})
	}

	// The usual causes of a failure get a hint: missing privileges, or no TUN driver.
	switch {
	case err == nil:
		return dev, nil
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return nil, hint.Wrap(fmt.Errorf("create interface %s: %w", name, err),
			"run as root, or with CAP_NET_ADMIN and access to /dev/net/tun")
	}
	if _, statErr := os.Stat("/dev/net/tun"); statErr != nil {
		return nil, hint.Wrap(fmt.Errorf("create interface %s: %w", name, err), "modprobe tun"+advice.TUNInContainer)
	}
	return nil, fmt.Errorf("create interface %s: %w", name, err)
}

// createPIDFile writes this process's pid file. remove deletes it, unless another process has replaced it meanwhile.
func createPIDFile(runDir, version string) (remove func(), err error) {
	if err := os.MkdirAll(runDir, 0o755); err != nil {
		return nil, err
	}

	// The file also holds the start time, so that a reused pid is not taken for this process.
	st, err := readProcStat(os.Getpid())
	if err != nil {
		return nil, err
	}
	self := process{os.Getpid(), st.Starttime, version}
	if err := self.writePIDFile(runDir); err != nil {
		return nil, err
	}

	return func() {
		if p, err := readPIDFile(runDir); err == nil && p == self {
			os.Remove(pidPath(runDir))
		}
	}, nil
}

// newReadyReporter returns a function that reports the result of the startup to the parent process, on the pipe that
// the environment names. Only its first call has an effect.
func newReadyReporter() func(error) {
	fd, err := strconv.Atoi(os.Getenv(readyFDEnv))
	os.Unsetenv(readyFDEnv)
	// There is no pipe if the device was started manually.
	if err != nil || fd <= 2 {
		return func(error) {}
	}

	unix.CloseOnExec(fd)
	pipe := os.NewFile(uintptr(fd), "ready")

	var once sync.Once
	return func(err error) {
		once.Do(func() {
			answer := readyOK
			if err != nil {
				answer = err.Error()
				// The parent splits the answer at the NUL byte: see startProcess.
				if remedy := hint.First(err); remedy != "" {
					answer += "\x00" + remedy
				}
			}
			_, _ = io.WriteString(pipe, answer)
			pipe.Close()
		})
	}
}
