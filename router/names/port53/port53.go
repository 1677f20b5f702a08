// Package port53 decides whether the router's DNS server binds port 53, or leaves it to another DNS server on the
// host, and explains conflicts over that port. Package host has the rules that redirect queries.
//
// The router decides once, at startup. A conflict means that another program keeps it from binding 169.254.53.1:53,
// and still does after a grace period. Neither the stub of systemd-resolved nor a server that binds only the address
// of docker0 causes one. The router remembers a conflict, because at the next boot it starts before the other server
// does. With [Take], and with [Auto] in node mode, the DNS server binds port 53, and retries until the port is free.
//
// A router that leaves the port and cannot redirect queries still keeps the port free, and does not answer at
// 169.254.53.1. The package starts no goroutines.
package port53

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"weft/api"
	"weft/host"
	"weft/internal/socketstore"
	"weft/router/statefile/statedb"
)

// The values of --port-53.
const (
	Auto  = "auto"
	Leave = "leave"
	Take  = "take"
)

// File exists in the state directory once a conflict has been seen. Its content is never read.
const File = "port-53-conflict"

const (
	// socketPort replaces port 53. It is privileged by default, and IANA assigns it to no service.
	socketPort = 253
	// gracePeriod is how long another program's socket must last to count as a conflict.
	gracePeriod = 2 * time.Second
)

// Options are the router's settings that affect the decision.
type Options struct {
	Mode     string // Auto, Leave or Take
	StateDir string
	Node     bool
	NoDNS    bool
	Explicit bool // --dns-listen-address is set
	// Inherited has the sockets that the last router has left, by address.
	Inherited map[string]*socketstore.Group
}

// Decision is how one router treats port 53. The zero value binds it.
type Decision struct {
	// Reason says why the router leaves the port. It is empty if the DNS server binds its addresses as they are.
	Reason string
	// SocketPort is the port to bind instead of 53, or 0.
	SocketPort uint16
	// Unserved is set if the router leaves the port and cannot redirect queries. It then listens on no host address.
	Unserved error

	opts     Options
	stateErr error // why File could not be written or removed
}

// system is what a decision needs from the host.
type system struct {
	holderOf         func(port uint16) string // see otherHolder
	perAddressHolder func() string            // see perAddressHolder
	sleep            func(time.Duration)
	checkRewriting   func(socketPort uint16) error
}

// Decide examines the host, and updates [File]. It takes 2 s if it finds a new conflict.
func Decide(opts Options) Decision {
	return system{opts.otherHolder, perAddressHolder, time.Sleep, host.CheckDNSRewriting}.decide(opts)
}

// decide determines whether the DNS server leaves port 53 to another server and, if so, whether it can still get its
// own queries through a replacement port.
func (s system) decide(opts Options) Decision {
	decision := Decision{opts: opts}
	path := filepath.Join(opts.StateDir, File)
	// First find a reason to leave the port: the setting Leave or, with Auto outside node mode, a conflict with another
	// program. Without DNS, or with explicit listen addresses, there is nothing to decide.
	switch {
	case opts.Mode == Take:
		decision.stateErr = forgetConflict(path)
	case opts.NoDNS || opts.Explicit:
	case opts.Mode == Leave:
		decision.Reason = "--port-53 is set to leave"
	case !opts.Node:
		decision.Reason, decision.stateErr = s.findConflict(path)
	}
	if decision.Reason == "" {
		return decision
	}

	// The DNS server then binds socketPort, to which the firewall must redirect the queries for its address.
	if err := s.checkRedirect(); err != nil {
		decision.Unserved = &api.Error{
			Msg: "only Docker containers on weft networks resolve mesh names, because weft leaves port 53 to other " +
				"DNS servers and cannot redirect its own queries: " + err.Error(),
			HintText: "bind the other server to specific addresses and run `weft set --port-53 take`, or accept this " +
				"limit with `weft set --dns-listen-address 169.254.53.1:5300`",
		}
		return decision
	}
	decision.SocketPort = socketPort
	return decision
}

// findConflict describes a remembered or new conflict, or returns "". It records a new one at path.
func (s system) findConflict(path string) (reason string, err error) {
	// If the file cannot be checked, the other server keeps the port.
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return "another program has used it before", nil
	}
	if reason = s.newConflict(); reason == "" {
		return "", nil
	}

	if err = statedb.WriteFile(path, nil); err != nil {
		err = &api.Error{
			Msg:      "cannot record the conflict over port 53, so weft may take the port at the next boot",
			Err:      err,
			HintText: repairState,
		}
	}
	return reason, err
}

// newConflict describes a conflict with a running program, or returns "".
func (s system) newConflict() string {
	if holder := s.persistentHolder(53); holder != "" {
		return holder + " had it at startup"
	}
	// Both servers work for now, so leaving the port is an improvement only if weft still gets its queries.
	if holder := s.perAddressHolder(); holder != "" && s.checkRedirect() == nil {
		return holder + " binds it on each address, and may need weft's at its next start"
	}
	return ""
}

const repairState = "make the state directory writable, then restart the router"

func forgetConflict(path string) error {
	err := os.Remove(path)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return &api.Error{Msg: "cannot forget the conflict over port 53", Err: err, HintText: repairState}
}

// persistentHolder names the program that has a port both now and after the grace period, or returns "". It does not
// poll, because a server that restarts in between releases the port for a moment.
func (s system) persistentHolder(port uint16) string {
	if s.holderOf(port) == "" {
		return ""
	}
	s.sleep(gracePeriod)
	return s.holderOf(port)
}

// checkRedirect returns an error if queries cannot be redirected from port 53 to socketPort.
func (s system) checkRedirect() error {
	// A program that has the replacement port would receive the queries.
	if holder := s.persistentHolder(socketPort); holder != "" {
		return fmt.Errorf("port %d is in use by %s", socketPort, holder)
	}
	return s.checkRewriting(socketPort)
}

// Problem returns what needs the operator's attention, or nil.
func (d Decision) Problem() error { return errors.Join(d.stateErr, d.Unserved) }
