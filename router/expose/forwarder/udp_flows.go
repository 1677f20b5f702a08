package forwarder

import (
	"container/list"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"weft/internal/limit"
)

const (
	// maxFlows limits the flows of one UDP port, and maxFlowsPerClient those of one client.
	maxFlows          = 4096
	maxFlowsPerClient = 512
	// maxFlowsInTotal limits the flows of all ports. Each takes one of about 28,000 ephemeral ports, and those of an
	// import are the host's own.
	maxFlowsInTotal = 16384
	// flowIdleTimeout is how long a flow lasts without a datagram in either direction.
	flowIdleTimeout = 2 * time.Minute
)

// flowKey identifies a flow.
type flowKey struct {
	client    netip.AddrPort
	localAddr netip.Addr // the address that the client sends to
}

// flow is the UDP counterpart of a connection. It has its own socket, so that replies identify their client.
type flow struct {
	flowKey
	backend   netip.AddrPort
	conn      *net.UDPConn // connected to backend
	startedAt time.Time

	// The flowTable sets these fields, under its lock.
	lastUsed time.Time
	// inPort and inClient are the flow's entries in byUse and byClient.
	inPort, inClient *list.Element
	releaseShared    func()
}

// flowTable holds the flows of one port. UDP clients never close a flow, and a DNS client starts one per query, so a
// new flow at a limit replaces the least recently used one instead of being refused. A client at its own limit
// replaces only its own flows.
type flowTable struct {
	maxTotal, maxPerClient int
	sharedLimit            *limit.Conns // counts the flows of all ports

	mu       sync.Mutex // guards the fields below
	byKey    map[flowKey]*flow
	byUse    list.List                 // of *flow, least recently used first
	byClient map[netip.Addr]*list.List // likewise
}

func newFlowTable(total, perClient int, shared *limit.Conns) *flowTable {
	return &flowTable{
		maxTotal:     total,
		maxPerClient: perClient,
		sharedLimit:  shared,
		byKey:        map[flowKey]*flow{},
		byClient:     map[netip.Addr]*list.List{},
	}
}

// markUsed returns the flow with a key, or nil, and records that it is active.
func (t *flowTable) markUsed(key flowKey) *flow {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.byKey[key]
	if f != nil {
		f.lastUsed = time.Now()
		t.byUse.MoveToBack(f.inPort)
		t.byClient[limit.Client(key.client.Addr())].MoveToBack(f.inClient)
	}
	return f
}

// add inserts a flow with a new key. Unless it fails, the table takes over closing the flow's socket.
func (t *flowTable) add(f *flow) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	client := limit.Client(f.client.Addr())
	remote := net.UDPAddrFromAddrPort(f.client)
	// Make room within this port's limits.
	if clientFlows := t.byClient[client]; clientFlows != nil && clientFlows.Len() >= t.maxPerClient {
		t.removeOldestLocked(clientFlows)
	} else if t.byUse.Len() >= t.maxTotal {
		t.removeOldestLocked(&t.byUse)
	}

	// At the limit for all ports, a client may replace one of its own flows on this port, but nobody else's.
	f.releaseShared, err = t.sharedLimit.Admit(remote)
	if clientFlows := t.byClient[client]; err != nil && clientFlows != nil {
		t.removeOldestLocked(clientFlows)
		f.releaseShared, err = t.sharedLimit.Admit(remote)
	}
	if err != nil {
		return fmt.Errorf("for all UDP ports together, %w; see docs/limits.md", err)
	}

	if t.byClient[client] == nil {
		t.byClient[client] = list.New()
	}
	f.lastUsed, f.inPort, f.inClient = time.Now(), t.byUse.PushBack(f), t.byClient[client].PushBack(f)
	t.byKey[f.flowKey] = f
	return nil
}

// remove closes a flow, unless it is closed already.
func (t *flowTable) remove(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byKey[f.flowKey] == f {
		t.removeLocked(f)
	}
}

// removeIf closes the flows that match.
func (t *flowTable) removeIf(match func(*flow) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.byKey {
		if match(f) {
			t.removeLocked(f)
		}
	}
}

func (t *flowTable) removeOldestLocked(of *list.List) { t.removeLocked(of.Front().Value.(*flow)) }

func (t *flowTable) removeLocked(f *flow) {
	client := limit.Client(f.client.Addr())
	delete(t.byKey, f.flowKey)
	t.byUse.Remove(f.inPort)
	t.byClient[client].Remove(f.inClient)
	if t.byClient[client].Len() == 0 {
		delete(t.byClient, client)
	}
	f.conn.Close()
	f.releaseShared()
}
