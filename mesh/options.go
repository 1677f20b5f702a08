package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// Options configures a Mesh. Identity, Secret, Store, Tunnel and Endpoints are required. The other fields
// document their zero values.
type Options struct {
	Identity *peer.Identity
	Secret   secret.Secret  // the mesh's original secret
	Keyring  secret.Keyring // from the launch token; used if its secret is newer than the Store's
	Nickname string         // for display; characters that are not allowed become "-"

	Genesis Genesis // zero: use the stored one, or else learn it from a peer

	// Accept returns an error if this host must not join a mesh with the given Genesis. Both sides see the
	// error. It is called with no lock held, before the hosts accept each other. If nil, any mesh is
	// accepted.
	Accept func(Genesis) error

	BindHost   netip.Addr // of the join listener; zero or unspecified: every address, IPv4 and IPv6
	Port       int        // TCP port of the join listener, and the default for targets; zero: 6783
	GossipPort int        // on the control address; the same on all hosts of the mesh; zero: 7946
	// GossipListen is the port where gossip really listens, if the system redirects GossipPort to
	// it; zero: GossipPort.
	GossipListen int
	// ListenOnHost wraps the opening of the join listener on a specific BindHost, for example to retry it. Members
	// do not need that listener. If ListenOnHost is nil, a failure ends Run.
	ListenOnHost func(ctx context.Context, open func(context.Context) (net.Listener, error)) (net.Listener, error)

	// Endpoints returns this host's own WireGuard endpoints on the underlay, best first. Run calls it at startup, for a
	// new epoch, after Refresh and after a failed dial of a target. No lock is held, and calls may be concurrent.
	Endpoints func() []netip.AddrPort

	// ObservedAddrs returns the IP address at which each host with a direct tunnel was last heard. The mesh stores it,
	// and dials it after the host's endpoints. It is called once a second, with no lock held, and may be nil.
	ObservedAddrs func() map[peer.ID]netip.Addr
	// ViaDefaultRoute reports whether packets to an address take the default route: see Host.Withheld. It is called
	// with no lock held. If it is nil, no address is withheld.
	ViaDefaultRoute func(netip.Addr) bool
	// OnAddresses, if not nil, is called when Host.Withheld changes, or when Host.LastAddr changes to an address that
	// the host does not advertise. It must not block or call the Mesh.
	OnAddresses func()

	// DeviceGeneration returns a number that changes when the tunnel device is recreated, which tells peers that their
	// WireGuard sessions are dead. It is called like Endpoints, and also during each write of the host record, so it
	// must not call the Mesh. If it is nil or returns 0, nothing is advertised.
	DeviceGeneration func() uint64

	// Release is the version of weft that this host advertises, cut to 32 bytes. Empty: none.
	Release string
	// Features are advertised in this host's record.
	Features Features
	// VaryingFeatures returns further ones, which may change. It is called like DeviceGeneration, and may be nil.
	VaryingFeatures func() Features

	Targets []string // host[:port]; resolved on every attempt
	// BootstrapPeers is the subset of Targets that every host lists at launch, in order; see bootstrap.go.
	BootstrapPeers []string

	// NewGenesis returns the Genesis to use if this host is elected to create the mesh. Run calls it with no lock
	// held. If nil, this host never creates a mesh.
	NewGenesis func() (Genesis, error)

	Discovery bool // false: dial only the targets, not all known hosts

	// KeyringStore keeps the secret and the evictions, so that they survive the loss of Store. It gets
	// one bucket with one key, both "keyring". nil: Store.
	KeyringStore Store

	Store  Store
	Tunnel Tunnel
	Handle Handler // serves RPCs from other hosts; nil: every call is refused
	// Token returns the token to give to a host that redeems an invitation.
	Token func() string
	// Datagrams serves a connection opened by a peer's OpenDatagrams until it closes. If nil, the connection
	// is closed.
	Datagrams func(peer.ID, *Datagrams)

	// Check validates the payload of an entry signed by another host. The entry is stored and forwarded
	// regardless, because oplogs must be identical on all hosts and a later release may understand it; a
	// failure is counted and logged against the author. The mesh validates epoch headers and host records
	// itself. Check is called once per new entry, with no lock held, and must not block. It may be nil.
	Check func(author peer.ID, k oplog.Kind, payload []byte) error

	// IsRequired reports whether a departed host's oplog is still needed and must be retained. It must not
	// block or call the Mesh. If nil, none is needed.
	IsRequired func(peer.ID) bool

	// Ephemeral is advertised as Record.Ephemeral.
	Ephemeral time.Duration
	// IsRemoved reports whether a host is not expected back: it is not dialled, but may still join. It
	// must not call the Mesh, nor block. nil: no host is.
	IsRemoved func(peer.ID) bool

	// Obsolete returns a predicate for facts in this host's oplog that the next epoch may drop. It is called
	// with only writer.writeMu held, and may call State. If it is nil or returns nil, no fact is obsolete.
	Obsolete func() func(payload []byte) bool

	// FullState, if not nil, returns this host's full state, for the snapshot that opens an epoch. It omits host
	// records, and facts are kept even if it omits them. Only Run calls it, at any time and with no lock held; entries
	// appended during the call are not lost.
	FullState func() []oplog.Draft

	// OnChange, if not nil, is called after State changes, with no lock held. It must not block.
	OnChange func()
	// OnEvict, if not nil, is called as soon as State shows another host as Evicted, even while this host is
	// overloaded. No lock is held, and it must not block.
	OnEvict func()
	// Urgent, if not nil, reports whether other hosts' entries must not be delayed while this host is overloaded.
	// It must not block or call the Mesh.
	Urgent func() bool

	// ConnLimit limits concurrent inbound sessions, separately for the underlay and the tunnel; zero: 128.
	ConnLimit int
	Network   SocketFactory // nil: this host's sockets
	Log       *slog.Logger  // nil: slog.Default()

	nameDigest []byte // of a Nickname that was cut; see extNameDigest
}

// Defaults of Options.
const (
	DefaultPort       = 6783
	DefaultGossipPort = 7946

	defaultConnLimit = 128
)

// Store is a persistent key-value store. The mesh uses the buckets "log" and "mesh". A Store must not retain
// the maps and slices passed to it.
type Store interface {
	// Load returns a copy of a whole bucket.
	Load(bucket string) (map[string][]byte, error)
	// Apply changes a bucket atomically: on success all changes are on disk, and on error none are. A Store
	// that cannot determine the outcome must fail all later calls; after a restart, the disk is
	// authoritative.
	Apply(bucket string, put map[string][]byte, del []string) error
}

// Tunnel creates and monitors tunnels. The router implements it.
type Tunnel interface {
	// Connect creates the tunnel to h unless it exists. observed is the host's observed WireGuard endpoint,
	// or zero if unknown. begin makes this side initiate the first handshake, since simultaneous handshakes
	// can both fail. Connect may block until ctx is cancelled.
	Connect(ctx context.Context, h Record, observed netip.AddrPort, begin bool) error
	// LastReceive returns the time since the tunnel last received a packet from a host; ok is false if it
	// never has. It must return quickly.
	LastReceive(id peer.ID) (age time.Duration, ok bool)
}

// Handler serves a Call. from is authenticated. ctx is cancelled when the caller disconnects or Run returns.
// The handler may retain body. The caller receives only the text of an error.
type Handler func(ctx context.Context, from peer.ID, method string, body []byte) ([]byte, error)

// SocketFactory creates sockets. It must return package net's errors unwrapped, because memberlist type-asserts
// *net.OpError. An accepted connection that is not a *net.TCPConn may report its round-trip time with a method
// RTT() time.Duration, which extends the timeout of its handshake.
type SocketFactory interface {
	Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error)
	ListenPacket(ctx context.Context, addr netip.AddrPort) (net.PacketConn, error)
	Dial(ctx context.Context, addr netip.AddrPort) (net.Conn, error)
	Resolve(ctx context.Context, host string) ([]netip.Addr, error)
}

// check sets the defaults, and reports all errors at once.
func (o *Options) check() error {
	var errs []error
	missing := func(isMissing bool, what string) {
		if isMissing {
			errs = append(errs, errors.New(what+" is missing"))
		}
	}
	missing(o.Identity == nil, "identity")
	missing(o.Secret.IsZero(), "secret")
	missing(o.Store == nil, "store")
	missing(o.Tunnel == nil, "tunnel")
	missing(o.Endpoints == nil, "endpoints function")

	o.Port, o.GossipPort = cmp.Or(o.Port, DefaultPort), cmp.Or(o.GossipPort, DefaultGossipPort)
	o.GossipListen = cmp.Or(o.GossipListen, o.GossipPort)
	o.Log = cmp.Or(o.Log, slog.Default())
	for _, p := range []int{o.Port, o.GossipPort, o.GossipListen} {
		if p < 1 || p > 65535 {
			errs = append(errs, fmt.Errorf("invalid port %d", p))
		}
	}

	if o.ConnLimit <= 0 {
		o.ConnLimit = defaultConnLimit
	}
	if o.KeyringStore == nil {
		o.KeyringStore = o.Store
	}
	if o.Network == nil {
		o.Network = hostNetwork{}
	}

	// Fill in the optional callbacks, so that no caller needs to check for nil.
	if o.DeviceGeneration == nil {
		o.DeviceGeneration = func() uint64 { return 0 }
	}
	if o.ObservedAddrs == nil {
		o.ObservedAddrs = func() map[peer.ID]netip.Addr { return nil }
	}
	if o.ViaDefaultRoute == nil {
		o.ViaDefaultRoute = func(netip.Addr) bool { return false }
	}
	if o.OnAddresses == nil {
		o.OnAddresses = func() {}
	}
	if o.Accept == nil {
		o.Accept = func(Genesis) error { return nil }
	}
	if o.Token == nil {
		o.Token = func() string { return "" }
	}
	if o.Datagrams == nil {
		o.Datagrams = func(peer.ID, *Datagrams) {}
	}
	if o.Handle == nil {
		o.Handle = func(context.Context, peer.ID, string, []byte) ([]byte, error) {
			return nil, &CallError{"this host does not accept calls"}
		}
	}
	if o.Check == nil {
		o.Check = func(peer.ID, oplog.Kind, []byte) error { return nil }
	}
	if o.IsRemoved == nil {
		o.IsRemoved = func(peer.ID) bool { return false }
	}
	if o.IsRequired == nil {
		o.IsRequired = func(peer.ID) bool { return false }
	}
	if o.Obsolete == nil {
		o.Obsolete = func() func([]byte) bool { return nil }
	}
	if o.OnChange == nil {
		o.OnChange = func() {}
	}
	if o.OnEvict == nil {
		o.OnEvict = func() {}
	}
	if o.Urgent == nil {
		o.Urgent = func() bool { return false }
	}

	// A long nickname is cut, so a digest of the whole name tells hosts apart that differ only at its end.
	if len(o.Nickname) > maxNickname {
		o.nameDigest = nameDigest(o.Nickname)
	}
	o.Nickname = cleanNickname(o.Nickname)
	return errors.Join(errs...)
}
