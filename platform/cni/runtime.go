package cni

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

// runtimeSockets are the CRI sockets of containerd in k3s and RKE2, k0s, MicroK8s, and everywhere else. The last one
// may belong to an idle installation beside the others.
var runtimeSockets = []string{
	"/run/k3s/containerd/containerd.sock",
	"/run/k0s/containerd.sock",
	"/var/snap/microk8s/common/run/containerd.sock",
	"/run/containerd/containerd.sock",
}

const (
	statusTimeout = 5 * time.Second
	maxStatusSize = 4 << 20
	// grpcPrefixSize is the size of what precedes a gRPC message: a compression flag, and the length in four bytes.
	grpcPrefixSize = 5
)

// Runtime holds the CNI settings of the host's containerd. The zero value means that there is none.
type Runtime struct {
	BinDirs []string
	ConfDir string
	// NeedsLoopback is set if it runs the loopback plugin for every pod.
	NeedsLoopback bool
	rootDir       string // of its file system, as this process sees it; empty if it is the same
}

// FindRuntime asks the running containerd for its settings, because their defaults differ between distributions.
// It returns an error only if one is running but does not answer.
func FindRuntime(ctx context.Context) (Runtime, error) { return findRuntime(ctx, runtimeSockets) }

func findRuntime(ctx context.Context, sockets []string) (Runtime, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	for _, socket := range sockets {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
		if err != nil {
			continue
		}

		// A containerd without CRI, such as Docker's, reports no directory, and the search continues.
		r, err := queryRuntime(ctx, conn.(*net.UnixConn))
		if err != nil {
			return Runtime{}, fmt.Errorf("ask containerd at %s for its CNI directories: %w", socket, err)
		}
		if r.ConfDir != "" {
			return r, nil
		}
	}
	return Runtime{}, nil
}

// queryRuntime calls Status of the Container Runtime Interface on conn, and closes conn. It returns the zero Runtime if
// containerd has CRI disabled. One gRPC call needs no more than HTTP/2, so no gRPC library is used.
func queryRuntime(ctx context.Context, conn *net.UnixConn) (found Runtime, err error) {
	defer conn.Close()
	root := rootOfPeer(conn)

	transport := &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		Protocols:   new(http.Protocols),
	}
	transport.Protocols.SetUnencryptedHTTP2(true)

	// Only a verbose response includes the CNI settings.
	verbose := []byte{0, 0, 0, 0, 2, 1 << 3, 1} // an uncompressed message of 2 bytes, whose field 1 is true
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/runtime.v1.RuntimeService/Status",
		bytes.NewReader(verbose))
	if err != nil {
		return found, err
	}
	req.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return found, err
	}
	defer resp.Body.Close()

	// gRPC sends its status in the trailers, or in the headers if there is no body. Status 0 is success.
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxStatusSize))
	const unimplemented = "12" // Docker's containerd has CRI disabled
	switch status := cmp.Or(resp.Header.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Status")); {
	case err != nil, status == unimplemented:
		return found, err
	case status != "0" || len(body) < grpcPrefixSize:
		message := cmp.Or(resp.Header.Get("Grpc-Message"), resp.Trailer.Get("Grpc-Message"))
		return found, fmt.Errorf("gRPC status %q: %q", status, message)
	}

	found = parseStatus(body[grpcPrefixSize:])
	found.rootDir = root
	return found, nil
}

// parseStatus extracts the CNI settings from a StatusResponse of the CRI, whose field 2 is a map of JSON documents. It
// returns the zero Runtime if they are missing.
func parseStatus(message []byte) Runtime {
	info := map[string][]byte{}
	// On the wire, a map is a repeated message with the key in field 1 and the value in field 2.
	for _, entry := range protoFields(message, 2) {
		if key, value := protoFields(entry, 1), protoFields(entry, 2); len(key) == 1 && len(value) == 1 {
			info[string(key[0])] = value[0]
		}
	}

	var dirs struct {
		PluginDirs    []string `json:"PluginDirs"`
		PluginConfDir string   `json:"PluginConfDir"`
	}
	var config struct {
		CNI struct {
			UseInternalLoopback bool `json:"UseInternalLoopback"`
		} `json:"CNI"`
	}
	if json.Unmarshal(info["cniconfig"], &dirs) != nil || len(dirs.PluginDirs) == 0 || dirs.PluginConfDir == "" {
		return Runtime{}
	}
	// The error is ignored, because releases without this setting always run the loopback plugin.
	_ = json.Unmarshal(info["config"], &config)
	return Runtime{
		BinDirs:       dirs.PluginDirs,
		ConfDir:       filepath.Clean(dirs.PluginConfDir),
		NeedsLoopback: !config.CNI.UseInternalLoopback,
	}
}

// protoFields returns the values of a length-delimited field of a protocol buffer. It stops at malformed data.
func protoFields(message []byte, field uint64) (values [][]byte) {
	const varint, delimited = 0, 2 // wire types
	for {
		// A field begins with a tag, which holds its number and wire type. In both of these types a varint follows:
		// the value itself, or the size of the data.
		tag, tagLen := binary.Uvarint(message)
		if tagLen <= 0 {
			return values
		}
		size, sizeLen := binary.Uvarint(message[tagLen:])
		if sizeLen <= 0 {
			return values
		}
		message = message[tagLen+sizeLen:]

		number, wireType := tag>>3, tag&7
		if wireType == varint {
			continue
		}
		if wireType != delimited || size > uint64(len(message)) {
			return values
		}
		if number == field {
			values = append(values, message[:size])
		}
		message = message[size:]
	}
}

// rootOfPeer returns the root directory of the process behind a socket, or "" if it is ours or not visible.
func rootOfPeer(conn *net.UnixConn) string {
	// After an error the PID is 0, which has no directory.
	pid, _ := sockfd.PeerPID(conn)
	root := fmt.Sprintf("/proc/%d/root", pid)
	if _, err := os.Stat(root); err != nil || sameDir(root, "/") {
		return ""
	}
	return root
}

// Within runs f in the runtime's file system, so that weft's pod needs no mount for each distribution's directories.
// Absolute symbolic links, which k3s uses for its plugins, resolve as they do on the host. f must not rely on other
// goroutines to open files.
func (r Runtime) Within(f func() error) error {
	if r.rootDir == "" {
		return f()
	}

	done := make(chan error, 1)
	go func() {
		// The thread stays locked, so that it exits with the goroutine.
		runtime.LockOSThread()
		// The main thread cannot exit, so this goroutine occupies it while another thread does the work.
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			done <- r.Within(f)
			return
		}

		// chroot would affect all threads, unless this one first gets a root and working directory of its own.
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = errors.Join(unix.Chroot(r.rootDir), unix.Chdir("/"))
		}
		if err != nil {
			done <- fmt.Errorf("enter containerd's file system at %s: %w", r.rootDir, err)
			return
		}
		done <- f()
	}()
	return <-done
}

// Dirs returns the directories to install into: the given ones, or else the runtime's, or else the defaults. Another
// configuration directory than the runtime's means that the installation is for another program, such as Nomad.
func (r Runtime) Dirs(binDir, confDir string) (bin, conf string) {
	forAnother := confDir != "" && filepath.Clean(confDir) != r.ConfDir
	if r.ConfDir == "" || forAnother {
		return cmp.Or(binDir, DefaultBinDir), cmp.Or(confDir, DefaultConfDir)
	}
	return cmp.Or(binDir, r.BinDirs[0]), r.ConfDir
}
