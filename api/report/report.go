// Package report defines the router's state as `weft report` and `weft status` show it, and renders it as text
// tables and Prometheus metrics. It performs no I/O.
package report

import (
	"net/netip"
	"time"
)

// Report is the whole state of a router as `weft report` prints it. Every slice
// is sorted, so that two reports of the same state are equal byte for byte.
type Report struct {
	Version string `json:"Version"`
	Router  Router `json:"Router"`
	IPAM    *IPAM  `json:"IPAM,omitempty"` // nil before the first reconciliation
	DNS     *DNS   `json:"DNS,omitempty"`  // nil when started with --no-dns
	// Attachments are the containers that have a mesh interface, or will get it back when they restart.
	Attachments []Attachment `json:"Attachments"`
	Exposed     *Exposed     `json:"Exposed,omitempty"` // nil: nothing is exposed
	Catalog     *Catalog     `json:"Catalog,omitempty"` // nil without --catalog
	Clients     []Client     `json:"Clients,omitempty"` // WireGuard clients of this host
	Routes      []Route      `json:"Routes,omitempty"`  // to networks outside the mesh, of all hosts
	Node        *Node        `json:"Node,omitempty"`    // nil: not in node mode
	VirtualIPs  []VirtualIP  `json:"VirtualIPs,omitempty"`
	Multicast   []Group      `json:"Multicast,omitempty"`
	Networks    []Network    `json:"Networks,omitempty"` // of all hosts
	Copies      []Copy       `json:"Copies,omitempty"`   // of the Compose services with state on all hosts
	// RetainedNetworks are the subnets that only removed hosts keep in use.
	RetainedNetworks []RetainedNetwork `json:"RetainedNetworks,omitempty"`
	// Misplaced are the addresses of Attachments that are disconnected, because they lie outside their network.
	Misplaced []netip.Prefix `json:"Misplaced,omitempty"`
	Denied    *Denied        `json:"Denied,omitempty"` // only for the web UI
}

// Group is a multicast group that containers in a subnet have joined.
type Group struct {
	Subnet netip.Prefix `json:"Subnet"`
	Group  netip.Addr   `json:"Group"` // 224.0.0.0: too many groups to list; 255.255.255.255: broadcast
	Hosts  []string     `json:"Hosts"` // "ID(nickname)" of those that have members, or had some ten minutes ago
}

// Exposed lists what `weft expose` has connected to the mesh.
type Exposed struct {
	// Addresses are those of the host itself. Without one, its programs do not reach the mesh.
	Addresses  []netip.Prefix `json:"Addresses"`
	Networks   []string       `json:"Networks,omitempty"` // the network of each address; "" if its subnet has no name
	Masquerade bool           `json:"Masquerade"`
	Domains    []string       `json:"Domains,omitempty"` // that the host's resolver is to send to weft
	Published  []Forward      `json:"Published"`         // ports of this host
	Imported   []Forward      `json:"Imported"`          // external services with a mesh name

	Retired []RetiredForwarder `json:"Retired,omitempty"` // the newest first
}

// RetiredForwarder is a process of an earlier router that still carries TCP connections of forwarded ports.
type RetiredForwarder struct {
	PID         int    `json:"PID"`
	Version     string `json:"Version"`
	Connections int    `json:"Connections"`
}

// Forward is a port forward.
type Forward struct {
	At            string `json:"At"` // ends in /udp for UDP
	To            string `json:"To"`
	ProxyProtocol string `json:"ProxyProtocol,omitempty"` // "v1" or "v2" if the backend gets a PROXY protocol header
	// Network is the name of the mesh side's network, or its subnet if it has none. It is empty for a published port
	// that has never had a backend. An import may have several, separated by ", ".
	Network string `json:"Network,omitempty"`
	// NoBackend says why a published port has nothing to forward to at present.
	NoBackend string `json:"NoBackend,omitempty"`
	// PrivateSource is set if a published port has --private-source. Otherwise PrivateBackends lists the backends that
	// see its public clients as a private address anyway.
	PrivateSource   bool     `json:"PrivateSource,omitempty"`
	PrivateBackends []string `json:"PrivateBackends,omitempty"`
	// LoopbackSource is set if an import's server sees containers as localhost, provided that it is on loopback.
	LoopbackSource bool `json:"LoopbackSource,omitempty"`
}

// Router describes this host and its peers.
type Router struct {
	ID       string     `json:"ID"` // peer ID, 16 characters
	Nickname string     `json:"Nickname"`
	Mesh     string     `json:"Mesh"`    // mesh ID; not secret
	Founded  string     `json:"Founded"` // "ID(nickname)" of the bootstrap host; empty while unknown
	Control  netip.Addr `json:"Control"`
	Port     int        `json:"Port"`
	Datapath string     `json:"Datapath"` // "kernel" or "userspace"
	MTU      int        `json:"MTU"`      // of the tunnel device, bytes
	Mapped   string     `json:"Mapped"`   // address:port that the NAT gateway maps to this host; empty: none
	Page     string     `json:"Page"`     // URL of the web UI; empty: none

	IPv6Range netip.Prefix `json:"IPv6Range,omitzero"` // the mesh's /96, if any host has a dual-stack network

	TunnelProcess TunnelProcess `json:"TunnelProcess,omitzero"` // zero with kernel WireGuard

	FastPath FastPath `json:"FastPath,omitzero"`
	Limited  string   `json:"Limited,omitempty"` // what this host cannot do because of its kernel

	SecretsReplaced uint32 `json:"SecretsReplaced,omitempty"` // how often the secret of the mesh was replaced
	// WithOldSecret holds "ID(nickname)" of each member that does not have the newest secret yet.
	WithOldSecret []string `json:"WithOldSecret,omitempty"`

	Discovery   bool         `json:"Discovery"`
	Targets     []Target     `json:"Targets"`
	Connections []Connection `json:"Connections"`
	Peers       []Peer       `json:"Peers"`
	Waiting     []string     `json:"Waiting"` // descriptions of what the router is waiting for
	Notices     []string     `json:"Notices"` // NoticeDetails as text

	// JustStarted means that the router has not yet had the time to reach all hosts. It is only for the web UI.
	JustStarted bool `json:"-"`

	// WaitsForPrivate means that the host has not joined, and that all addresses that it waits for are private.
	WaitsForPrivate bool `json:"WaitsForPrivate,omitempty"`

	// RemovedTargets lead to hosts that were removed or reset. They are still dialed, but omitted from Targets.
	RemovedTargets []string `json:"RemovedTargets,omitempty"`

	NoticeDetails []Notice `json:"NoticeDetails,omitempty"` // what needs an operator's attention

	Counters []Counter   `json:"Counters"` // event counts since startup
	Rejected []Rejection `json:"Rejected"` // rejected messages and entries
	Dropped  []Drop      `json:"Dropped"`  // packets that this host has dropped, by reason
	Log      OplogStats  `json:"Log"`
}

// TunnelProcess is the process of userspace WireGuard, which outlives the router and its upgrades.
type TunnelProcess struct {
	Version string `json:"Version"` // of weft; empty: 0.15.0 or earlier
	User    uint32 `json:"User"`    // its user ID, which is 0 unless it is confined

	// Message says that the process runs other code than a new one would, or that it runs as root, and Hint says what
	// to do. They are not a notice, because the tunnels work, and monitors must not fail after every upgrade.
	Message string `json:"Message,omitempty"`
	Hint    string `json:"Hint,omitempty"`
}

// Name returns the peer ID, for templates written for Weave Net.
func (r Router) Name() string { return r.ID }

// NickName returns Nickname, for templates written for Weave Net.
func (r Router) NickName() string { return r.Nickname }

// Rejection counts a member's rejected messages or oplog entries.
type Rejection struct {
	Peer   string `json:"Peer"` // the sender or author; empty: several, or unknown
	Reason string `json:"Reason"`
	Count  uint64 `json:"Count"`
}

// Drop counts the packets dropped since the firewall rules were written. Reason is the comment of the rule.
type Drop struct {
	Reason  string `json:"Reason"`
	Packets uint64 `json:"Packets"`
}

// OplogStats holds oplog sizes and queue depths. The fields are those of mesh.Stats.
type OplogStats struct {
	Hosts     int `json:"Hosts"` // stored oplogs
	Strangers int `json:"Strangers"`
	Entries   int `json:"Entries"`
	Bytes     int `json:"Bytes"` // as on the wire
	PastBytes int `json:"PastBytes"`
	DiskQueue int `json:"DiskQueue"`
	Inbox     int `json:"Inbox"`
	Outbox    int `json:"Outbox"`
	Relay     int `json:"Relay"`
	Guests    int `json:"Guests"`
	Locals    int `json:"Locals"`
	Exchanges int `json:"Exchanges"`
	Turns     int `json:"Turns"`
}

// Counter counts one kind of event.
type Counter struct {
	Event string `json:"Event"`
	Count uint64 `json:"Count"`
}

// Target is an address that the operator configured this host to stay connected to.
type Target struct {
	Address string    `json:"Address"` // as given
	State   string    `json:"State"`   // one of the State constants
	Peer    string    `json:"Peer"`    // peer ID, once known
	Error   string    `json:"Error"`
	Retry   time.Time `json:"Retry"` // zero: no retry is scheduled
}

// String returns the address as it was given, for templates.
func (t Target) String() string { return t.Address }

// Connection is one tunnel, or one target without a tunnel yet.
type Connection struct {
	Outbound bool          `json:"Outbound"` // this host has the peer as a target
	Endpoint string        `json:"Endpoint"`
	State    string        `json:"State"` // one of the State constants
	Peer     string        `json:"Peer"`  // peer ID, empty while unknown
	Nickname string        `json:"Nickname"`
	Path     string        `json:"Path"`           // "direct", "relay" or "tcp"
	Via      string        `json:"Via,omitempty"`  // nickname or ID of the relay
	MTU      int           `json:"MTU"`            // bytes
	RTT      time.Duration `json:"RTT"`            // 0: not measured yet
	Loss     *float64      `json:"Loss,omitempty"` // fraction of pings lost; nil: not measured
	Error    string        `json:"Error"`
	Tried    []string      `json:"Tried,omitempty"` // unresponsive endpoints, if there is no direct path
	Retry    time.Time     `json:"Retry"`
	RxBytes  int64         `json:"RxBytes"`
	TxBytes  int64         `json:"TxBytes"`
}

// Peer is a member of the mesh, this host included.
type Peer struct {
	ID          string   `json:"ID"`
	Nickname    string   `json:"Nickname"`
	Self        bool     `json:"Self"`
	State       string   `json:"State"`             // one of the Peer constants
	TakenBy     string   `json:"TakenBy,omitempty"` // "ID(nickname)" of the new owner of its ranges, while it is away
	Endpoints   []string `json:"Endpoints"`
	AllowedIPs  []string `json:"AllowedIPs"`
	RouterDown  bool     `json:"RouterDown,omitempty"` // its tunnel answers, but its router has not for about 30 s
	Established bool     `json:"Established"`          // the tunnel from here has a live session
	Error       string   `json:"Error,omitempty"`      // why no tunnel is possible, although the host is up

	// JustJoined means that the router has not yet had the time to reach this new member. It is only for the web UI.
	JustJoined bool `json:"-"`

	Version string `json:"Version,omitempty"` // of weft
	// Ambiguous means that commands need its ID, because another host has its nickname or a shell would misread it.
	Ambiguous bool `json:"Ambiguous,omitempty"`
	// LastContact is when its tunnel last received something, unless it is established. It is zero if that is unknown.
	LastContact time.Time      `json:"LastContact,omitzero"`
	Networks    []Network      `json:"Networks,omitempty"`  // one of this host's may have no subnet yet
	DualStack   []netip.Prefix `json:"DualStack,omitempty"` // the IPv4 subnets that also have IPv6 there
}

// Name returns the peer ID, for templates written for Weave Net.
func (p Peer) Name() string { return p.ID }

// NickName returns Nickname, for templates written for Weave Net.
func (p Peer) NickName() string { return p.Nickname }

// IPAM is this host's view of address allocation.
type IPAM struct {
	Status        string    `json:"Status"` // StatusDetail as text
	StatusDetail  IPAMState `json:"StatusDetail,omitzero"`
	Range         string    `json:"Range"`
	DefaultSubnet string    `json:"DefaultSubnet"`
	Owners        []Owner   `json:"Owners"`
	Electors      []string  `json:"Electors"` // "ID(nickname)" of the voters on the removal of dead hosts
	Conflicts     []string  `json:"Conflicts"`
	Takeovers     []string  `json:"Takeovers,omitempty"` // forced and reverted takeovers, for information only

	ReachableElectors int `json:"ReachableElectors,omitempty"` // how many of Electors are reachable

	Limits []Limit `json:"Limits,omitempty"`

	// Checkpoint is the number of the decision that made the latest checkpoint, if there is one.
	Checkpoint uint32 `json:"Checkpoint,omitempty"`

	// RangesToHandOver is how many ranges are left while a reset hands them over in batches.
	RangesToHandOver int `json:"RangesToHandOver,omitempty"`
}

// Owner is one host's part of the ring.
type Owner struct {
	ID        string  `json:"ID"`
	Nickname  string  `json:"Nickname"`
	IPs       uint64  `json:"IPs"`
	Percent   float64 `json:"Percent"`
	Active    int     `json:"Active"` // addresses in use; known for this host only, else -1
	Reachable bool    `json:"Reachable"`
}

// DNS describes the DNS server and its records.
type DNS struct {
	Domain    string     `json:"Domain"`
	Addresses []string   `json:"Addresses"` // where it listens
	Upstream  []string   `json:"Upstream"`
	TTL       uint32     `json:"TTL"`
	Entries   []DNSEntry `json:"Entries"`
	// Stopped is not encoded, because a script may take any name in the output for that of a running container.
	Stopped []StoppedName `json:"-"`
	// Unnamed counts the running containers without a DNS name on each other host, by peer ID. They are in no listing.
	Unnamed map[string]int `json:"Unnamed,omitempty"`
	// LeavesPort53 says why the router leaves port 53 to other DNS servers. It is empty if the router does not.
	LeavesPort53 string `json:"LeavesPort53,omitempty"`
}

// StoppedName is a name that a stopped container would have if it ran. Its fields are as in [DNSEntry].
type StoppedName struct {
	Name, Container, Peer string
	Completed             bool // see ReplicaCompleted
	Address               netip.Addr
	Subnet                netip.Prefix
}

// DNSEntry is one DNS record.
type DNSEntry struct {
	Name      string     `json:"Name"`           // within the domain, or fully qualified outside it
	Type      string     `json:"Type"`           // "A", "AAAA", "SRV", "TXT" or "CNAME"
	Address   netip.Addr `json:"Address"`        // of A and AAAA
	Data      string     `json:"Data,omitempty"` // of the others: "PORT TARGET", the text, the target
	Container string     `json:"Container"`      // container ID; empty for a name without a container
	Peer      string     `json:"Peer"`           // peer ID of the host that registered it
	Hidden    bool       `json:"Hidden"`         // omitted from answers, because its host has failed or stopped
	Unhealthy bool       `json:"Unhealthy"`      // its health check fails; returned only if no replica is healthy
	// InGrace means that it has been Unhealthy for no longer than a planned start or stop takes. It is for the web UI.
	InGrace bool `json:"-"`
	// Check is the health check of a name without a container, and CheckError is why its last probe failed. Only the
	// host that registered the name reports them.
	Check      string `json:"Check,omitempty"`
	CheckError string `json:"CheckError,omitempty"`
	// Subnet is the network of a container's address. It is invalid for other records, or if it is unknown.
	Subnet netip.Prefix `json:"Subnet,omitzero"`
	// IPv6Address is the counterpart of Address, if the container is dual-stack.
	IPv6Address netip.Addr `json:"IPv6Address,omitzero"`
	// Canonical marks the main name of a container that has several.
	Canonical bool `json:"Canonical,omitempty"`
}

// Attachment describes a container's connection to the mesh.
type Attachment struct {
	Container string         `json:"Container"` // full ID, or netns:/path, or pid:N
	Name      string         `json:"Name"`      // Docker's name; empty for a bare namespace
	MAC       string         `json:"MAC"`
	Addresses []netip.Prefix `json:"Addresses"`          // address with its subnet's length
	Networks  []string       `json:"Networks,omitempty"` // of Addresses: see Container
	Names     []string       `json:"Names"`
	Running   bool           `json:"Running"`

	IPv6Addresses []netip.Prefix `json:"IPv6Addresses,omitempty"` // the counterparts of the dual-stack Addresses
	Access        *Access        `json:"Access,omitempty"`        // only in the whole report, and while it runs
}
