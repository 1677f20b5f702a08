package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/miekg/dns"

	"weft/api"
	"weft/host"
	"weft/internal/dev/bench/measure"
	"weft/internal/dev/bench/scale/stubs"
	"weft/internal/netlab"
	"weft/internal/workload"
)

// patience limits each wait for the router.
const patience = 2 * time.Minute

// site is a real host and its simulated members.
type site struct {
	o       options
	size    int
	lab     *netlab.Lab
	host    *netlab.Host
	members *members
	result  result

	// These are set by launch.
	pids     []int // the router, and its device unless that is the kernel's
	api      *api.Client
	resolver *dns.Conn
}

func newSite(ctx context.Context, o options, size int) (_ *site, err error) {
	s := &site{o: o, size: size}
	if s.lab, err = netlab.New(netlab.Options{Name: "benchscale"}); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.close())
		}
	}()
	if s.host, err = s.lab.Host("real", netlab.HostOptions{}); err != nil {
		return nil, err
	}
	others, err := s.lab.Host("members", netlab.HostOptions{})
	if err != nil {
		return nil, err
	}
	_, _, err = s.host.Run("ip", "route", "add", stubs.Underlay.String(), "via", others.Addr().String())
	if err != nil {
		return nil, err
	}
	if s.members, err = startMembers(ctx, others, size); err != nil {
		return nil, err
	}
	var token string
	if err := s.members.ask(askToken, &token); err != nil {
		return nil, err
	}
	return s, s.host.WriteFile("/run/token", []byte(token), 0o600)
}

func (s *site) close() error {
	if s.resolver != nil {
		s.resolver.Close()
	}
	return s.lab.Close()
}

// launch starts the router, and connects to its API and DNS server.
func (s *site) launch(ctx context.Context) error {
	if _, _, err := s.host.RunContext(ctx, s.o.binary, "launch", "--token-file", "/run/token"); err != nil {
		return err
	}
	for _, file := range []string{"weft.lock", "device.pid"} {
		b, err := s.host.ReadFile(filepath.Join(workload.DefaultRunDir, file))
		if errors.Is(err, os.ErrNotExist) && len(s.pids) > 0 {
			continue
		}
		var pid int
		if _, scanErr := fmt.Sscan(string(b), &pid); scanErr != nil {
			return fmt.Errorf("read %s: %w", file, errors.Join(err, scanErr))
		}
		s.pids = append(s.pids, pid)
	}
	s.api = api.NewClient(fmt.Sprintf("/proc/%d/root%s/weft.sock", s.pids[0], workload.DefaultRunDir))
	return s.host.Do(func() (err error) {
		s.resolver, err = dns.Dial("udp", net.JoinHostPort(host.Gateway.String(), "53"))
		return err
	})
}

// await polls until done reports true.
func await(what string, every time.Duration, done func() (bool, error)) error {
	for began := time.Now(); time.Since(began) < patience; time.Sleep(every) {
		if ok, err := done(); ok || err != nil {
			return err
		}
	}
	return fmt.Errorf("waited %v for %s", patience, what)
}

// awaitName queries the router's DNS server until a name has an address.
func (s *site) awaitName(name string, every time.Duration) error {
	return await(name, every, func() (bool, error) {
		reply, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA), s.resolver)
		return err == nil && len(reply.Answer) > 0, nil // the server may not be listening yet
	})
}

// startContainer attaches a new network namespace as the CNI plugin does, and returns how long the router took.
func (s *site) startContainer(ctx context.Context, name string) (time.Duration, error) {
	w, err := s.host.Workload(name)
	if err != nil {
		return 0, err
	}
	request := workload.Request{Network: "weft", NetNS: w.NetNSPath(), Name: name, Aliases: []string{"local"}}
	err = s.host.Do(func() (err error) { request.NSID, err = host.NetNSID(request.NetNS); return err })
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	began := time.Now()
	err = s.api.Do(ctx, "POST", "/workloads/"+workload.Key("cni", name, "eth0"), request, new(workload.Attachment))
	return time.Since(began), err
}

// usage is CPU time.
type usage struct{ weft, router, members time.Duration }

func (u usage) since(before usage) usage {
	return usage{u.weft - before.weft, u.router - before.router, u.members - before.members}
}

// usage returns the CPU time so far. The router counts from its launch.
func (s *site) usage() (u usage, err error) {
	var errs [3]error
	u.weft, errs[0] = measure.CPUTime(s.pids...)
	u.router, errs[1] = measure.CPUTime(s.pids[:min(1, len(s.pids))]...)
	u.members, errs[2] = measure.CPUTime(s.members.pid)
	return u, errors.Join(errs[:]...)
}

// printLog prints the end of the router's log.
func (s *site) printLog() {
	log, _, _ := s.host.Run(s.o.binary, "logs") // empty if it was never launched
	lines := strings.Split(log, "\n")
	lines = lines[max(0, len(lines)-20):]
	fmt.Fprintf(os.Stderr, "the router among %d members:\n%s\n", s.size, strings.Join(lines, "\n"))
}
