// Package stubs simulates the members of a large mesh, as one real host sees them.
//
// Each member has its own identity, underlay address, WireGuard device (wireguard-go) and signed oplog. The members
// never talk to each other: they share one replica of all oplogs, and one TUN interface through which the kernel
// terminates the TCP, UDP and ICMP inside their tunnels. They speak the released wire formats with code of their own,
// because a complete mesh.Mesh needs 5 MB and a thousand peers each.
//
// docs/performance.md lists what the members do and omit. The package configures the network namespace of its process,
// and its goroutines end only with that process.
package stubs

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// Underlay holds the members' addresses. The real host needs a route to it through the stubs' namespace.
var Underlay = netip.MustParsePrefix("198.18.0.0/16") // for benchmarks, RFC 2544

// MaxMembers is how many members get a first grant from the default range.
const MaxMembers = 3000

// newsSpread is how long gossip takes to announce a new host to every member; see `make bench`.
const newsSpread = 2 * time.Second

// Fleet is the simulated part of a mesh. Its methods are safe for concurrent use.
type Fleet struct {
	secret  secret.Secret
	genesis mesh.Genesis
	members []*member // the first has created the mesh
	byAddr  map[netip.Addr]*member
	byName  map[string]*member // by memberlist node name
	logs    *oplogs
	link    *link
	gossip  *gossip
	log     *slog.Logger

	meet sync.Once
	host atomic.Pointer[mesh.Record] // the real host; nil until it has joined

	syncs, suspicions atomic.Int64
}

// member is one simulated host.
type member struct {
	identity *peer.Identity
	record   mesh.Record
	signed   []byte     // record
	control  netip.Addr // its address inside the tunnel
	tunnel   *tunnel

	incarnation atomic.Uint32 // see memberlist
}

// Start creates a mesh of n members that have so many containers each, and serves it.
func Start(n, containers int, log *slog.Logger) (*Fleet, error) {
	if n < 1 || n > MaxMembers {
		return nil, fmt.Errorf("simulate %d members: the limits are 1 and %d", n, MaxMembers)
	}

	f := &Fleet{secret: secret.New(), byAddr: map[netip.Addr]*member{}, byName: map[string]*member{}, log: log}
	addr := Underlay.Addr()
	for i := range n {
		addr = addr.Next()
		m, err := newMember(f.secret, fmt.Sprint("member", i), addr)
		if err != nil {
			return nil, err
		}
		f.members, f.byAddr[m.control], f.byName[m.record.Name()] = append(f.members, m), m, m
	}

	whole := netip.MustParsePrefix("10.32.0.0/12")
	f.genesis = mesh.Genesis{Creator: f.members[0].identity.ID(), Nonce: rand.Uint64(), Range: whole, Subnet: whole}

	var err error
	if f.logs, err = newOplogs(f, containers); err != nil {
		return nil, fmt.Errorf("write the oplogs: %w", err)
	}
	if f.link, err = openLink(f); err != nil {
		return nil, fmt.Errorf("create the tunnels: %w", err)
	}
	if f.gossip, err = startGossip(f); err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	return f, f.serveTCP(mesh.DefaultPort, f.serveSession)
}

func newMember(s secret.Secret, nickname string, addr netip.Addr) (*member, error) {
	identity, err := peer.NewIdentity()
	if err != nil {
		return nil, err
	}

	m := &member{identity: identity, control: peer.ControlAddr(s.MeshID().Control(), identity.ID())}
	m.incarnation.Store(1)
	if m.signed, err = mesh.SignRecord(identity, s, newRecord(nickname, addr)); err != nil {
		return nil, err
	}
	m.record, err = mesh.ParseRecord(m.signed)
	return m, err
}

// Token returns a token with which the real host joins through the first member.
func (f *Fleet) Token() string {
	return secret.Token{Secret: f.secret, Endpoints: []string{f.members[0].record.Endpoints[0].String()}}.Encode()
}

// Counts describes the members' relation to the real host.
type Counts struct {
	Tunnels    int   // members that have completed a WireGuard handshake with it
	Syncs      int64 // oplog syncs, including that of the join
	Suspicions int64 // how often it has wrongly suspected a member
}

// Counts returns the current counts.
func (f *Fleet) Counts() Counts {
	c := Counts{Syncs: f.syncs.Load(), Suspicions: f.suspicions.Load()}
	for _, m := range f.members {
		if m.tunnel.established() {
			c.Tunnels++
		}
	}
	return c
}

// StartContainer starts another container on a random member, and returns its DNS name.
func (f *Fleet) StartContainer() (string, error) {
	i := rand.N(len(f.members))
	name, appends, err := f.logs.addContainer(i)
	for _, entries := range appends {
		f.gossip.publish(f.members[i], entries)
	}
	return name, err
}

// introduce tells the members of the real host, which has joined through one of them. Only the first call counts.
func (f *Fleet) introduce(host mesh.Record, through *member) {
	f.meet.Do(func() {
		f.host.Store(&host)
		f.check("route to the real host", f.link.route(f.hostAddr()))

		for _, m := range f.members {
			if m == through {
				f.connect(m, false)
				continue
			}
			time.AfterFunc(rand.N(newsSpread), func() { f.connect(m, beginsHandshake(m.record, host)) })
		}

		go f.gossip.probe()
		go f.gossip.sendRoots()
	})
}

// hostAddr returns the real host's control address. It must have joined.
func (f *Fleet) hostAddr() netip.Addr {
	return peer.ControlAddr(f.secret.MeshID().Control(), f.host.Load().ID())
}

// random returns a member that can reach the real host, or any if none is found quickly.
func (f *Fleet) random() (m *member) {
	for range 8 {
		m = f.members[rand.N(len(f.members))]
		if m.tunnel.established() {
			break
		}
	}
	return m
}

// check logs an error of background work.
func (f *Fleet) check(what string, err error) {
	if err != nil {
		f.log.Warn(what, "err", err)
	}
}
