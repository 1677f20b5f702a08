// Package vip gives load-balanced names their virtual IPs, and keeps the kernel's backends in step with DNS.
//
// Hosts need not agree on an address: the client's host both answers the name and translates the address. So there is
// no replicated state besides the DNS records, and partitions cannot change an address.
//
// [Balancer.Update] sees each DNS table before it is served. An address is therefore on disk and in the kernel before
// a client can learn it.
package vip

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"weft/dns"
	"weft/host"
	"weft/router/report"
)

// Kernel is the part of [host.Host] that translates virtual IPs.
type Kernel interface {
	SetServices([]host.Service) error
	ForgetFlows(stale func(virtual, backend netip.Addr) bool) error
}

// Options configures a [Balancer].
type Options struct {
	Kernel Kernel
	File   Store
	Log    *slog.Logger
	Domain string
	InUse  func() []netip.Prefix // the subnets in use on any host
	Remote func(netip.Addr) bool // see dns.VirtualIPs
	Poke   func()                // triggers a reconciliation, which retries and reports failed kernel changes
}

// Balancer follows the services in the DNS table. It is safe for concurrent use.
type Balancer struct {
	o     Options
	moved chan struct{} // capacity 1; backends have changed

	mu        sync.Mutex // guards the fields below
	table     *dns.Table // of the last Update
	addresses *addresses
	live      map[string][]dns.Service // by name
	failed    map[key]error            // live services without an address
	services  []host.Service           // one for each stored address, sorted; never modified in place
	answers   dns.VirtualIPs
}

// New loads the stored addresses.
func New(o Options) (*Balancer, error) {
	as, err := loadAddresses(o.File)
	if err != nil {
		return nil, err
	}
	return &Balancer{
		o:         o,
		moved:     make(chan struct{}, 1),
		addresses: as,
		live:      map[string][]dns.Service{},
		failed:    map[key]error{},
	}, nil
}

// Update applies the services of a table, and returns the table to serve in its place. It also retries services that
// have no address.
func (b *Balancer) Update(t *dns.Table) *dns.Table {
	b.mu.Lock()
	defer b.mu.Unlock()
	names, first := t.BalancedSince(b.table), b.table == nil
	if !first && !t.SameHosts(b.table) {
		names = slices.AppendSeq(names, maps.Keys(b.live))
	}
	b.table = t
	came, went, changed := b.readLocked(names)
	came = slices.AppendSeq(came, maps.Keys(b.failed))
	if len(came)+len(went) > 0 {
		changed = b.assignLocked(came, went) || changed
	}
	if changed || first {
		b.applyLocked()
	}
	return t.WithVirtualIPs(b.answers)
}

// readLocked updates the services of some names. It returns those that have appeared or disappeared, and whether
// anything has changed.
func (b *Balancer) readLocked(names []string) (came, went []key, changed bool) {
	same := func(a, b dns.Service) bool {
		return a.Subnet == b.Subnet && slices.Equal(a.Backends, b.Backends) && slices.Equal(a.Others, b.Others)
	}
	onlyIn := func(out []key, a, b []dns.Service) []key {
		for _, s := range a {
			if !slices.ContainsFunc(b, func(o dns.Service) bool { return o.Subnet == s.Subnet }) {
				out = append(out, keyOf(s))
			}
		}
		return out
	}
	for _, name := range names {
		was, is := b.live[name], b.table.Services(name, host.MaxBackends)
		if slices.EqualFunc(was, is, same) {
			continue
		}
		came, went, changed = onlyIn(came, is, was), onlyIn(went, was, is), true
		if b.live[name] = is; len(is) == 0 {
			delete(b.live, name)
		}
	}
	return came, went, changed
}

func keyOf(s dns.Service) key { return key{s.Name, s.Subnet} }

// serviceLocked returns a live service.
func (b *Balancer) serviceLocked(k key) (dns.Service, bool) {
	for _, s := range b.live[k.Name] {
		if s.Subnet == k.Subnet {
			return s, true
		}
	}
	return dns.Service{}, false
}

// assignLocked finds addresses for new services, and reports whether any service has gained or lost one.
func (b *Balancer) assignLocked(came, went []key) (changed bool) {
	isLive := func(k key) bool { _, ok := b.serviceLocked(k); return ok }
	came = slices.DeleteFunc(came, func(k key) bool { return !isLive(k) }) // some of those that had failed
	failed := b.addresses.change(came, went, isLive, b.o.InUse(), time.Now())
	for k, err := range failed {
		if b.failed[k] == nil {
			b.o.Log.Warn("cannot assign a virtual IP; answering with the replicas' addresses",
				"name", b.shortName(k), "subnet", k.Subnet, "err", err)
		}
	}
	b.failed = failed
	if len(came) == len(failed) && len(went) == 0 {
		return false
	}
	b.answers = dns.VirtualIPs{Remote: b.o.Remote}
	for _, l := range b.addresses.sorted {
		if isLive(l.key) {
			b.answers.Add(l.Name, l.Subnet, l.Addr)
		}
	}
	return true
}

func (b *Balancer) applyLocked() {
	b.services = make([]host.Service, len(b.addresses.sorted))
	for i, l := range b.addresses.sorted {
		s, _ := b.serviceLocked(l.key)
		b.services[i] = host.Service{Addr: l.Addr, Backends: s.Backends, Others: s.Others}
	}
	if err := b.o.Kernel.SetServices(b.services); err != nil {
		b.o.Poke()
	}
	if len(b.services) > 0 {
		select {
		case b.moved <- struct{}{}:
		default:
		}
	}
}

// forgetDelay is how long flows stay with a former backend. Replies and handshakes that are under way can finish,
// and a client's first TCP retransmission, after a second, finds another backend.
const forgetDelay = 500 * time.Millisecond

// Run moves UDP flows and unanswered connection attempts away from former backends, until ctx is canceled.
func (b *Balancer) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-b.moved:
		}
		before := b.current()
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(forgetDelay):
		}
		err := b.o.Kernel.ForgetFlows(func(virtual, backend netip.Addr) bool {
			return !isBackend(before, virtual, backend) && !isBackend(b.current(), virtual, backend)
		})
		if err != nil {
			b.o.Log.Warn("cannot move UDP flows away from former replicas", "err", err)
		}
	}
}

func (b *Balancer) current() []host.Service {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.services
}

func isBackend(services []host.Service, virtual, backend netip.Addr) bool {
	i, ok := slices.BinarySearchFunc(services, virtual, func(s host.Service, a netip.Addr) int {
		return s.Addr.Compare(a)
	})
	return ok && slices.Contains(services[i].Backends, backend)
}

func (b *Balancer) shortName(k key) string { return strings.TrimSuffix(k.Name, "."+b.o.Domain+".") }

// Report returns the virtual IPs of the services that have replicas, sorted by name and subnet.
func (b *Balancer) Report() (out []report.VirtualIP) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(b.live)) {
		for _, s := range b.live[name] {
			if l := b.addresses.of[keyOf(s)]; l != nil {
				out = append(out,
					report.VirtualIP{Name: b.shortName(l.key), Subnet: s.Subnet, Address: l.Addr, Backends: s.Backends})
			}
		}
	}
	return out
}

// Notices describes the services that have no virtual IP, with one notice for each cause.
func (b *Balancer) Notices() (out []report.Notice) {
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := map[string]bool{}
	for _, k := range slices.SortedFunc(maps.Keys(b.failed), key.compare) {
		if err := b.failed[k]; !seen[err.Error()] {
			seen[err.Error()] = true
			out = append(out, report.ErrorNotice(report.NoticeNoVirtualIP,
				b.shortName(k)+" has no virtual IP and resolves to its replicas: ", err))
		}
	}
	return out
}
