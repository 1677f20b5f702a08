package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/miekg/dns"

	"weft/api/workload"
	"weft/dev/bench/harness"
	"weft/dev/bench/measure"
	"weft/dev/bench/scale/stubs"
	"weft/host"
	"weft/host/netns"
	"weft/internal/netlab"
)

// patience limits each wait for the router.
const patience = 2 * time.Minute

// site is a real host and its simulated members.
type site struct {
	size    int
	lab     *netlab.Lab
	host    *harness.Router
	token   string
	members *members
	result  result

	// These are set by launch.
	pids     []int // the router, and its device unless that is the kernel's
	resolver *dns.Conn
}

func newSite(ctx context.Context, opts options, size int) (_ *site, err error) {
	s := &site{size: size}
	if s.lab, err = netlab.New(netlab.Options{Name: "benchscale"}); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.close())
		}
	}()

	h, err := s.lab.Host(fmt.Sprint("among", size), netlab.HostOptions{})
	if err != nil {
		return nil, err
	}
	s.host = &harness.Router{Host: h, Binary: opts.binary}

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
	return s, s.members.ask(askToken, &s.token)
}

func (s *site) close() error {
	if s.resolver != nil {
		s.resolver.Close()
	}
	return s.lab.Close()
}

// launch starts the router, and connects to its DNS server.
func (s *site) launch(ctx context.Context) error {
	if err := s.host.Join(ctx, s.token); err != nil {
		return err
	}

	s.pids = []int{s.host.PID}
	switch device, err := s.host.ReadPID("device.pid"); {
	case err == nil:
		s.pids = append(s.pids, device)
	case !errors.Is(err, os.ErrNotExist):
		return err
	}

	return s.host.Do(func() (err error) {
		s.resolver, err = dns.Dial("udp", net.JoinHostPort(host.BridgeAddr.String(), "53"))
		return err
	})
}

// awaitName queries the router's DNS server until a name has an address.
func (s *site) awaitName(name string, every time.Duration) error {
	return harness.Await(patience, every, func() error {
		reply, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA), s.resolver)
		if err == nil && len(reply.Answer) == 0 {
			return fmt.Errorf("%s has no address", name)
		}
		return err
	})
}

// startContainer attaches a new network namespace as the CNI plugin does, and returns how long the router took.
func (s *site) startContainer(ctx context.Context, name string) (time.Duration, error) {
	w, err := s.host.Workload(name)
	if err != nil {
		return 0, err
	}

	request := workload.Request{Network: "weft", NetNS: w.NetNSPath(), Name: name, Aliases: []string{"local"}}
	err = s.host.Do(func() (err error) { request.NSID, err = netns.ID(request.NetNS); return err })
	if err != nil {
		return 0, err
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	path := "/workloads/" + workload.Key("cni", name, "eth0")
	began := time.Now()
	err = s.host.Call(ctx, harness.Socket, "POST", path, request, new(workload.Attachment))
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
