package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/hint"
)

// socketDir is where userspace devices have their control sockets
// (https://www.wireguard.com/xplatform/). wg(8), wgctrl and wireguard-go have
// it built in.
const socketDir = "/var/run/wireguard"

func socketPath(name string) string { return filepath.Join(socketDir, name+".sock") }

// answerTimeout is generous for a local process, because an overloaded host can stall it for seconds while packets
// still flow.
const answerTimeout = 3 * time.Second

// checkResponsive checks that the userspace device is responsive with an empty "set" operation, which takes its
// configuration lock. It returns ErrGone if no process listens on the socket.
func checkResponsive(name string) error {
	path := socketPath(name)
	conn, err := net.DialTimeout("unix", path, answerTimeout)
	switch {
	// The socket is missing, or a process that has exited has left it behind.
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ECONNREFUSED):
		return ErrGone
	case err != nil:
		return fmt.Errorf("query WireGuard device %s: %w", name, err)
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(answerTimeout))
	answer := make([]byte, 64)
	_, err = conn.Write([]byte("set=1\n\n"))
	n := 0
	if err == nil {
		n, err = conn.Read(answer)
	}

	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return unresponsiveError(name)
	case isGone(err):
		return ErrGone
	case err != nil:
		return fmt.Errorf("query WireGuard device %s: %w", name, err)
	case string(answer[:n]) != "errno=0\n\n":
		return fmt.Errorf("query WireGuard device %s: unexpected answer %q", name, answer[:n])
	}
	return nil
}

func unresponsiveError(name string) error {
	path := socketPath(name)
	return hint.Wrap(
		fmt.Errorf("query WireGuard device %s: the process behind %s has not responded for %s",
			name, path, answerTimeout),
		"stop that process and launch again: fuser -k "+path,
	)
}
