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
	"syscall"

	"weft/internal/procnet"
)

// This file decides which local users may call the read-only routes. TCP carries no credentials, but the other end of
// a loopback connection is a socket of this host. With ssh -L, it belongs to the user who has logged in.

// admitsCaller reports whether a request on the loopback address comes from root, from the router's own user, or from a
// process that the owner, group and mode of Docker's socket admit.
func (o Options) admitsCaller(r *http.Request) bool {
	if o.AllUsers {
		return true
	}
	uid, inode := findCaller(r)
	if uid == "0" || uid == strconv.Itoa(os.Geteuid()) {
		return true
	}

	var docker syscall.Stat_t
	if uid == "" || syscall.Stat(o.DockerSocket, &docker) != nil {
		return false
	}
	// Connecting to a UNIX socket requires write permission.
	switch {
	case uid == strconv.Itoa(int(docker.Uid)), docker.Mode&syscall.S_IWOTH != 0:
		return true
	case docker.Mode&syscall.S_IWGRP != 0:
		return groupHasSocket(strconv.Itoa(int(docker.Gid)), uid, inode)
	}
	return false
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

// groupLines matches the lines of /proc/PID/status that list the process's groups.
var groupLines = regexp.MustCompile(`\n(Gid|Groups):.*`)

// groupHasSocket reports whether a user's process in a group has a socket open. Unlike /etc/group, the process also
// shows groups from LDAP, and is visible to a router in a container.
func groupHasSocket(gid, uid, inode string) bool {
	proc, err := os.Open("/proc")
	if err != nil {
		return false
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

		status, _ := os.ReadFile(process + "/status")
		groups := strings.Join(groupLines.FindAllString(string(status), -1), " ")
		if !slices.Contains(strings.Fields(groups), gid) {
			continue
		}

		fds, _ := filepath.Glob(process + "/fd/*")
		for _, fd := range fds {
			if target, _ := os.Readlink(fd); target == "socket:["+inode+"]" {
				return true
			}
		}
	}
	return false
}

func refuseUser(context.Context, *Request) (any, error) {
	return nil, &Error{
		HTTPStatus: http.StatusForbidden,
		Msg:        "permission denied: only root and the users of Docker's socket may read the mesh's state",
		HintText:   "to admit all local users, run as root: weft set --http-all-users",
	}
}
