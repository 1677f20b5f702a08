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

// admitsCaller reports whether a request on the loopback address comes from root, from the router's own user, or from a
// process that may connect to Docker's socket.
func (o Options) admitsCaller(r *http.Request) bool {
	uid, inode := findCaller(r)
	if uid == "0" || uid == strconv.Itoa(os.Geteuid()) {
		return true
	}

	socket, err := filepath.EvalSymlinks(o.DockerSocket)
	if uid == "" || err != nil {
		return false
	}
	groups := groupsOfHolder(uid, inode)

	// Connecting to a UNIX socket requires permission to write to it, and to search the directories above it.
	admitted := groups != nil && permits(socket, uid, groups, mayWrite)
	for dir := socket; admitted && dir != filepath.Dir(dir); {
		dir = filepath.Dir(dir)
		admitted = permits(dir, uid, groups, maySearch)
	}
	return admitted
}

// findCaller returns the user and the inode of the client's socket. They are empty if this host has no such socket.
func findCaller(r *http.Request) (uid, inode string) {
	// An address that cannot be parsed matches no socket.
	client, _ := netip.ParseAddrPort(r.RemoteAddr)
	server, _ := netip.ParseAddrPort(r.Context().Value(http.LocalAddrContextKey).(net.Addr).String())
	for _, table := range []string{"tcp", "tcp6"} {
		// Other threads may be in a container's network namespace.
		if f, err := os.Open("/proc/thread-self/net/" + table); err == nil {
			uid, inode = procnet.Owner(f, client, server)
			f.Close()
		}
		if uid != "" {
			break
		}
	}
	return uid, inode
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
		HintText:   "to admit all local users, run as root: weft set --http-all-users",
	}
}
