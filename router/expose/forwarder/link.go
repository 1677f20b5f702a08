package forwarder

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
	"weft/internal/wait"
)

// forwarderLink is a router's connection to one forwarder. In the zero value, there is no forwarder.
type forwarderLink struct {
	local *forwarder // set if the forwarder runs in this process; the other fields are then unused

	log     *slog.Logger
	conn    *net.UnixConn // nil: the forwarder has ended
	socket  string
	pid     int
	process *os.Process // nil: it is in another PID namespace
	exited  atomic.Bool // only for the router's own forwarder

	droppedGroups int // of DNS sockets: see maxDroppedGroups
}

var errNoForwarder = errors.New("the forwarder is not running")

// startForwarder starts a forwarder's process. The router holds the only other end of its connection, so the process
// learns of any exit of the router. onExit is signaled after the process has exited.
func startForwarder(command []string, runDir string, log *slog.Logger, onExit chan struct{}) (*forwarderLink, error) {
	crashLog, err := openCrashLog(runDir)
	if err != nil {
		return nil, err
	}
	defer crashLog.Close()

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	control := os.NewFile(uintptr(pair[1]), "control socket")
	defer control.Close()
	conn, err := connOf(os.NewFile(uintptr(pair[0]), "control socket"))
	if err != nil {
		return nil, err
	}

	cmd := &exec.Cmd{
		Path:        "/proc/self/exe", // the executable's path may lead to another release by now
		Args:        append(slices.Clone(command), runDir),
		Dir:         "/",
		Env:         []string{}, // the router's environment may hold the mesh secret
		Stderr:      crashLog,
		ExtraFiles:  []*os.File{control},
		SysProcAttr: &unix.SysProcAttr{Setsid: true}, // signals from the router's terminal must miss it
	}
	if err := cmd.Start(); err != nil {
		conn.Close()
		return nil, err
	}

	pid := cmd.Process.Pid
	socket := forwarderSocket(runDir, pid)
	log.Info("forwarder process started", "pid", pid)
	link := &forwarderLink{log: log, conn: conn, socket: socket, pid: pid, process: cmd.Process}
	go func() {
		// A forwarder that cannot run is replaced only once a second.
		replaceable := time.After(time.Second)
		if err := awaitForwarder(cmd, socket); err != nil {
			log.Warn("the forwarder process has failed", "pid", pid, "err", err, "log", crashLog.Name())
		}
		link.exited.Store(true)
		<-replaceable
		wait.Signal(onExit)
	}()
	return link, nil
}

// awaitForwarder waits for a forwarder's process to exit, and returns its failure.
//
// A forwarder that has finished answers no request, so the next router in this process, as after `weft set`, may kill
// it just before it exits. That is no failure, and the forwarder has removed its socket by then. The socket is also
// missing if abandon has logged the loss, or if the forwarder was killed before it had served any port.
func awaitForwarder(cmd *exec.Cmd, socket string) error {
	err := cmd.Wait()
	exit, exited := errors.AsType[*exec.ExitError](err)
	killed := exited && exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL

	if _, statErr := os.Stat(socket); killed && errors.Is(statErr, fs.ErrNotExist) {
		return nil
	}
	return err
}

// openCrashLog opens the file that gets the reason for a forwarder's crash. It empties a large one, because the run
// directory is in memory on most hosts.
func openCrashLog(runDir string) (*os.File, error) {
	const maxSize = 1 << 20
	path := filepath.Join(runDir, "forwarder.log")
	flags := os.O_WRONLY | os.O_CREATE | os.O_APPEND
	if info, err := os.Stat(path); err == nil && info.Size() > maxSize {
		flags |= os.O_TRUNC
	}
	return os.OpenFile(path, flags, 0o600)
}

// dialRetired connects to the forwarders of earlier routers, and returns them with the oldest first, even with an
// error.
func dialRetired(runDir string, log *slog.Logger) (links []*forwarderLink, err error) {
	entries, err := os.ReadDir(runDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	errs := []error{err}
	started := map[*forwarderLink]time.Time{}
	for _, entry := range entries {
		link := &forwarderLink{log: log, socket: filepath.Join(runDir, entry.Name())}
		_, nameErr := fmt.Sscanf(entry.Name(), socketFormat, &link.pid)
		info, statErr := entry.Info()
		if nameErr != nil || statErr != nil || link.socket != forwarderSocket(runDir, link.pid) {
			continue
		}

		switch err := link.dial(); {
		case err == nil:
			links = append(links, link)
			started[link] = info.ModTime()
		case errors.Is(err, unix.ECONNREFUSED):
			link.abandon(errNoForwarder)
		case !errors.Is(err, fs.ErrNotExist):
			errs = append(errs, fmt.Errorf("reach a retired forwarder: %w", err))
		}
	}

	slices.SortFunc(links, func(a, b *forwarderLink) int {
		return cmp.Or(started[a].Compare(started[b]), cmp.Compare(a.pid, b.pid))
	})
	return links, errors.Join(errs...)
}

// dial connects to l.socket. It asks the kernel for the process, because the PID in the name may have been reused.
func (l *forwarderLink) dial() (err error) {
	if l.conn, err = net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: l.socket}); err != nil {
		return err
	}

	// The call does not fail on an open connection.
	if pid, _ := sockfd.PeerPID(l.conn); pid > 1 {
		l.process, _ = os.FindProcess(pid) // it never fails on Linux
	}
	return nil
}

// listedPort is a part of the reply to opList.
type listedPort struct {
	id  Spec
	fds []int // its namespace, and then any socket
}

// call sends a request and returns the reply. The caller must close the descriptors of the listed ports, even after
// an error. A forwarder that fails to answer is killed, which closes its ports.
func (l *forwarderLink) call(request message, fds ...int) (reply message, listed []listedPort, err error) {
	if l.local != nil {
		defer l.local.changed.Wake()
		return reply, nil, l.local.handle(request, fds)
	}
	if l.conn == nil {
		return reply, nil, errNoForwarder
	}

	_ = l.conn.SetReadDeadline(time.Now().Add(callTimeout))
	err = sendMessage(l.conn, request, fds...)
	for err == nil && reply.Op != opDone {
		var received []int
		reply, received, err = receiveMessage(l.conn)
		if reply.Op == opPort {
			listed = append(listed, listedPort{reply.Port, received})
		} else {
			closeAll(received)
		}
	}
	if err != nil {
		l.abandon(err)
		return message{}, listed, err
	}

	logWarnings(l.log, reply.Warnings)
	if reply.Error != "" {
		err = errors.New(reply.Error)
	}
	return reply, listed, err
}

// drop closes a port and its connections, if necessary by killing the forwarder.
func (l *forwarderLink) drop(id Spec) {
	if _, _, err := l.call(message{Op: opDrop, Port: id}); err != nil && l.conn != nil {
		l.abandon(err)
	}
}

// terminate makes the forwarder close all ports and exit.
func (l *forwarderLink) terminate() {
	l.drop(Spec{})
	l.disconnect()
}

// abandon kills a forwarder that has failed, or may have exited already.
func (l *forwarderLink) abandon(cause error) {
	if l.process != nil {
		_ = l.process.Kill()
	}
	l.disconnect()

	// A forwarder removes its socket only after its last connection has ended.
	if err := os.Remove(l.socket); err == nil {
		l.log.Warn("lost a forwarder, and with it connections of forwarded ports", "pid", l.pid, "err", cause)
	}
}

// disconnect leaves the forwarder, which retires if it has not yet.
func (l *forwarderLink) disconnect() {
	if l.conn != nil {
		l.conn.Close()
	}
	l.local, l.conn = nil, nil
}
