package api

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"weft/internal/procnet"
)

// This file decides which local users may call the read-only routes. TCP carries no credentials, but the other end of
// a loopback connection is a socket of this host. With ssh -L, it belongs to the user who has logged in.

// privilegeKey is the context key of a func() bool that examines a caller whom Options.AllUsers has admitted.
type privilegeKey struct{}

// IsPrivileged reports whether the caller is root or a user of Docker, as every caller is without Options.AllUsers.
// Only such a caller may see what other hosts answer to a query.
func (r *Request) IsPrivileged() bool {
	examine, unexamined := r.httpRequest.Context().Value(privilegeKey{}).(func() bool)
	return !unexamined || examine()
}

// admitAnyUser marks a request whose caller has not been examined. That is expensive, so it waits until a handler asks.
func (o Options) admitAnyUser(r *http.Request) *http.Request {
	examine := sync.OnceValue(func() bool { return o.admitsCaller(r) })
	return r.WithContext(context.WithValue(r.Context(), privilegeKey{}, examine))
}

// caller is the local user at the other end of a connection. Each function looks its result up once, when a request
// first needs it.
type caller struct {
	socket func() (uid, inode string) // both are empty if this host has no such socket
	groups func() []string            // see groupsOfHolder
}

type callerKey struct{}

// withCaller implements http.Server.ConnContext. It runs in the accept loop, so it looks nothing up yet.
func withCaller(ctx context.Context, conn net.Conn) context.Context {
	socket := sync.OnceValues(func() (uid, inode string) {
		// An address that cannot be parsed matches no socket.
		client, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
		server, _ := netip.ParseAddrPort(conn.LocalAddr().String())
		return procnet.FindOwner(client, server)
	})
	groups := sync.OnceValue(func() []string { return groupsOfHolder(socket()) })
	return context.WithValue(ctx, callerKey{}, caller{socket, groups})
}

// admitsCaller reports whether a request on the loopback address comes from root, from the router's own user, or from a
// process that may connect to Docker's socket. That permission is checked for each request, so withdrawing it also
// affects open connections.
func (o Options) admitsCaller(r *http.Request) bool {
	from, known := r.Context().Value(callerKey{}).(caller)
	if !known {
		return false
	}
	uid, _ := from.socket()
	if uid == "0" || uid == strconv.Itoa(os.Geteuid()) {
		return true
	}

	socket, err := filepath.EvalSymlinks(o.DockerSocket)
	if uid == "" || err != nil {
		return false
	}
	groups := from.groups()

	// Connecting to a UNIX socket requires permission to write to it, and to search the directories above it.
	admitted := groups != nil && permits(socket, uid, groups, mayWrite)
	for dir := socket; admitted && dir != filepath.Dir(dir); {
		dir = filepath.Dir(dir)
		admitted = permits(dir, uid, groups, maySearch)
	}
	return admitted
}

// groupFields matches the groups in /proc/PID/status that count for files: the last of Gid, and the supplementary ones.
var groupFields = regexp.MustCompile(`\nGid:.*\t(\d+)\n(?s:.*)\nGroups:(.*)`)

// groupsOfHolder returns the groups of the user's process that has a socket open, or nil if there is none. Unlike
// /etc/group, the process also shows groups from LDAP, and is visible to a router in a container.
func groupsOfHolder(uid, inode string) []string {
	proc, err := os.Open("/proc")
	if err != nil {
		return nil
	}
	defer proc.Close()

	// A process may exit at any time, which is no match, so all errors are ignored.
	names, _ := proc.Readdirnames(0)
	// The kernel lists processes by ID, so a caller that has just started is usually near the end.
	for _, name := range slices.Backward(names) {
		// The directory's owner is much cheaper to read than the status. Unlike the files in it, the directory belongs
		// to the user even if the process has dropped root's privileges, as sshd does.
		process := "/proc/" + name
		var dir syscall.Stat_t
		if syscall.Stat(process, &dir) != nil || strconv.Itoa(int(dir.Uid)) != uid {
			continue
		}

		fds, _ := filepath.Glob(process + "/fd/*")
		holdsSocket := slices.ContainsFunc(fds, func(fd string) bool {
			target, _ := os.Readlink(fd)
			return target == "socket:["+inode+"]"
		})
		if !holdsSocket {
			continue
		}

		status, _ := os.ReadFile(process + "/status")
		if fields := groupFields.FindStringSubmatch(string(status)); fields != nil {
			return append(strings.Fields(fields[2]), fields[1])
		}
	}
	return nil
}

func refuseUser(context.Context, *Request) (any, error) {
	return nil, &Error{
		HTTPStatus: http.StatusForbidden,
		Msg:        "permission denied: only root and the users of Docker's socket may read the mesh's state",
		HintText:   "ask as root; or, to show the listings to all local users, run as root: weft set --http-all-users",
	}
}
