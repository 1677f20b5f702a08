package forwarder

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

// The router sends one request at a time, and the forwarder ends each reply with opDone. Each packet is one message.
// Except for the requests opPort and opDNS, all pass between releases, and must not change: see docs/wire.md.
const (
	opList = "list" // the reply has an opPort for each port, with its namespace and any socket that is held
	opDrop = "drop" // closes a port and its connections; without a port, all of them
	opPing = "ping" // the reply has the version, the number of connections and the warnings
	opPort = "port" // has a port's backends, and at first the descriptors of its namespace and its socket
	opDNS  = "dns"  // has a key and its DNS sockets, or none if the forwarder should close them
	opDone = "done"
)

const (
	maxMessage     = 64 << 10
	maxDescriptors = 16 // in one message
	// MaxBackends is how many of a port's nearest backends the forwarder learns. They must fit in a message.
	MaxBackends = 2048
	// MaxReplicas limits [BackendList.Replicas], which must fit beside them.
	MaxReplicas = 512
	// callTimeout is how long a forwarder may take to answer.
	callTimeout = 10 * time.Second
)

// socketFormat is the name, in the run directory, of the socket at which later routers reach a forwarder's process.
const socketFormat = "port-%d.sock"

func forwarderSocket(runDir string, pid int) string {
	return filepath.Join(runDir, fmt.Sprintf(socketFormat, pid))
}

type message struct {
	Op       string      `json:"Op"`
	Port     Spec        `json:"Port,omitzero"`
	Backends BackendList `json:"Backends,omitzero"`
	Key      string      `json:"Key,omitempty"` // of a socketstore.Group

	Error       string     `json:"Error,omitempty"`
	Version     string     `json:"Version,omitempty"`
	Connections int        `json:"Connections,omitempty"`
	Warnings    [][]string `json:"Warnings,omitempty"` // each is a log message, followed by keys and values
}

// PublishNamespace is the key of the namespace that all published ports share.
const PublishNamespace = "publish"

// Spec describes a port forward. It is comparable, so a changed setting is simply another forward.
// It also identifies a port in the messages to forwarders of other releases, so its JSON form must not change.
type Spec struct {
	// Namespace is the key of the namespace in which it dials (PublishNamespace) or listens (an import).
	Namespace    string `json:"Namespace"`
	Listen       string `json:"Listen"`     // [ADDRESS]:PORT for a published port, and PORT for an import
	TargetName   string `json:"TargetName"` // the backend's mesh name, or HOST:PORT for an import
	TargetPort   uint16 `json:"TargetPort"` // 0 for an import
	UDP          bool   `json:"UDP"`
	ProxyVersion byte   `json:"ProxyVersion"` // of the PROXY protocol; 0: none
}

// BackendList tells the forwarder where the connections of a published port go, and how to open those of any port.
// Unlike Spec, it may change between releases, and while the port is open.
type BackendList struct {
	ByRank     [][]netip.AddrPort `json:"ByRank,omitempty"`     // the nearest first
	Reason     string             `json:"Reason,omitempty"`     // why there are none
	Pending    bool               `json:"Pending,omitempty"`    // there may soon be some, so a TCP client waits
	MarkPublic bool               `json:"MarkPublic,omitempty"` // see host.Namespace.DialFor
	// Replicas has short IDs of a TCP port's running workloads, ready or not, from which the forwarder learns of
	// starts.
	Replicas []string `json:"Replicas,omitempty"`
	// Sources are the IPv4 and IPv6 address from which an import connects to loopback. Nil leaves that to the kernel.
	Sources []netip.Addr `json:"Sources,omitempty"`
}

// InOrder returns the addresses to try for a connection: nearest first, and otherwise at random.
func (b BackendList) InOrder() (all []netip.AddrPort) {
	for _, rank := range b.ByRank {
		all = append(all, rank...)
		added := all[len(all)-len(rank):]
		rand.Shuffle(len(added), func(i, j int) { added[i], added[j] = added[j], added[i] })
	}
	return all
}

func (b BackendList) err() error {
	if b.Reason == "" {
		return nil
	}
	return errors.New(b.Reason)
}

// parseMessage decodes a packet. It ignores unknown fields, so that later releases can add some.
func parseMessage(packet []byte) (m message, err error) {
	if err := json.Unmarshal(packet, &m); err != nil {
		return message{}, fmt.Errorf("invalid message: %w", err)
	}
	if slices.ContainsFunc(m.Warnings, func(fields []string) bool { return len(fields)%2 == 0 }) {
		return message{}, errors.New("invalid message: a warning is incomplete")
	}
	return m, nil
}

func sendMessage(conn *net.UnixConn, m message, fds ...int) error {
	packet, err := json.Marshal(m)
	if err != nil {
		return err
	}

	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_ = conn.SetWriteDeadline(time.Now().Add(callTimeout))
	_, _, err = conn.WriteMsgUnix(packet, rights, nil)
	return err
}

// receiveMessage returns a message and its descriptors, which the caller must close. A process that has run out of
// descriptors gets fewer than were sent.
func receiveMessage(conn *net.UnixConn) (m message, fds []int, err error) {
	buf := sharedBuffers.Get().(*sharedBuffer)
	defer sharedBuffers.Put(buf)
	const descriptorSize = 4
	control := make([]byte, unix.CmsgSpace(maxDescriptors*descriptorSize))
	n, controlLen, _, _, err := conn.ReadMsgUnix(buf[:maxMessage], control)
	if err != nil || n == 0 {
		return m, nil, cmp.Or(err, io.EOF)
	}

	if parts, _ := unix.ParseSocketControlMessage(control[:controlLen]); len(parts) > 0 {
		fds, _ = unix.ParseUnixRights(&parts[0])
	}
	if m, err = parseMessage(buf[:n]); err != nil {
		closeAll(fds)
		return m, nil, err
	}
	return m, fds, nil
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
}

// connOf closes the file of a UNIX socket, and returns it as a connection.
func connOf(socket *os.File) (*net.UnixConn, error) {
	defer socket.Close()
	conn, err := net.FileConn(socket)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// heldSocket is the descriptor of a port's socket that this process keeps open, but does not read. As an os.File, it
// would wake the process for each client. Zero means none.
type heldSocket int

// holdSocket duplicates a descriptor.
func holdSocket(fd int) (heldSocket, error) {
	const lowest = 1 // zero means none
	duplicate, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, lowest)
	if err != nil {
		return 0, os.NewSyscallError("dup", err)
	}
	return heldSocket(duplicate), nil
}

// detachSocket closes a socket of package net, and returns a descriptor that keeps it open.
func detachSocket(socket io.Closer) (held heldSocket, err error) {
	defer socket.Close()
	err = sockfd.Do(socket.(syscall.Conn), func(fd int) (err error) {
		held, err = holdSocket(fd)
		return err
	})
	return held, err
}

// close is idempotent.
func (s *heldSocket) close() {
	if *s != 0 {
		unix.Close(int(*s))
		*s = 0
	}
}
