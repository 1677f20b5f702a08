package mesh

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/mesh/session"
	"weft/peer"
)

// delegate implements memberlist's callbacks. Most run under its node lock, so they must not block or call
// memberlist: they update state under mu and wake a goroutine.
type delegate struct {
	*shared
	members *members
	writer  *writer
}

var (
	_ memberlist.Delegate      = (*delegate)(nil)
	_ memberlist.EventDelegate = (*delegate)(nil)
	_ memberlist.AliveDelegate = (*delegate)(nil)
	_ memberlist.PingDelegate  = (*delegate)(nil)
)

// NodeMeta is this host's record. memberlist allows 512 bytes.
func (d *delegate) NodeMeta(int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.writer.rawRecord
}

// NotifyMsg counts and discards memberlist's user messages, which gossipcheck.go should have refused. This package
// sends its own datagrams (gossip_broadcast.go).
func (d *delegate) NotifyMsg([]byte) { d.counters.add("gossip_foreign") }

// GetBroadcasts gives memberlist nothing to send.
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState is empty: memberlist limits its size, and joins would fail above that limit.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState ignores others' state.
func (d *delegate) MergeRemoteState([]byte, bool) {}

// NotifyAlive is called by memberlist when it hears that a node is alive, and an error makes it ignore that news. A
// node is one run of a host's router, and its metadata is the host's signed record.
//
// The node is accepted if the record is valid and describes this node, its host is a member, the news is not outdated,
// and there is room. The record is then stored, so that a new host's keys are known before it is probed.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	rec, err := d.members.verifyRecord(n.Meta)
	if err != nil {
		d.counters.add("node_rejected_record")
		return err
	}
	if rec.ProtoMin > session.ProtoMax || rec.ProtoMax < session.ProtoMin {
		d.counters.add("node_rejected_version")
		return fmt.Errorf("node %s supports protocol versions %d to %d, this host %d to %d",
			n.Name, rec.ProtoMin, rec.ProtoMax, session.ProtoMin, session.ProtoMax)
	}

	// memberlist sends its probes to the advertised address, so a record must not appear under another name or address.
	id := rec.ID()
	addr, _ := netip.AddrFromSlice(n.Addr)
	if rec.Name() != n.Name || addr != d.controlAddr(id) || int(n.Port) != d.opts.GossipPort {
		d.counters.add("node_rejected_name")
		return fmt.Errorf("record of %v does not match node %s at %v", id, n.Name, n.Addr)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	// After a restart, peers still gossip about this host's previous instance, which has another boot nonce.
	if id == d.id {
		if rec.BootNonce != d.bootNonce {
			return fmt.Errorf("node %s is a previous instance of this host", n.Name)
		}
		return nil
	}

	if !d.members.isMemberLocked(rec) {
		d.counters.add("node_rejected_secret")
		return fmt.Errorf("host %v does not belong to the mesh", id)
	}

	// Gossip may repeat an old record. That must not revive a host that has stopped since, or an instance that a
	// restart has replaced.
	if h := d.members.hosts[id]; h != nil && isNewer(h.rec, rec) {
		switch {
		case h.stopped:
			return fmt.Errorf("host %v has left", id)
		// Another boot nonce means another run of the router, normally an earlier one. The exception is a run that
		// checkClone has accepted as a restart: its record can rank lower, as after a restore from a backup.
		case h.rec.BootNonce != rec.BootNonce && h.restartNonce != rec.BootNonce:
			return fmt.Errorf("node %s is a previous instance of its host", n.Name)
		}
	}
	// This limit is on nodes, of which one host can announce many. memberlist would store each until a probe of it
	// fails.
	if _, known := d.members.gossipNodes[n.Name]; !known && len(d.members.gossipNodes) >= oplog.MaxAuthors {
		d.counters.add("node_rejected_crowd")
		return fmt.Errorf("host %v exceeds the gossip member limit", id)
	}

	// This runs under memberlist's lock, so it leaves publishing the change to the next liveness update.
	if d.members.storeRecordLocked(rec, n.Meta, secondHand) {
		d.members.stateChanged = true
	}

	// storeRecordLocked adds no host if there is no room for its oplog.
	if d.members.hosts[id] == nil {
		return fmt.Errorf("host %v exceeds the host limit", id)
	}
	return nil
}

// NotifyUpdate notes a node's new meta, which NotifyAlive has checked.
func (d *delegate) NotifyUpdate(n *memberlist.Node) { d.NotifyJoin(n) }

// NotifyJoin adds another host's node to those that are alive in gossip.
func (d *delegate) NotifyJoin(n *memberlist.Node) {
	id, nonce, ok := parseName(n.Name)
	if !ok || id == d.id {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.members.gossipNodes[n.Name] = node{id, nonce}
	if h := d.members.hosts[id]; h != nil {
		h.seenInGossip = true
	}
	wait.Signal(d.members.checkLiveness)
}

// NotifyLeave records that gossip declared a node dead. The claim is unauthenticated, so at most it hides DNS
// names; see evidence.
func (d *delegate) NotifyLeave(n *memberlist.Node) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.members.gossipNodes, n.Name)
	d.members.lastDeath = time.Now()
	wait.Signal(d.members.checkLiveness)
}

// AckPayload is empty.
func (d *delegate) AckPayload() []byte { return nil }

// NotifyPingComplete records the RTT of a successful probe: as measured for timeouts, and smoothed for Host.RTT.
func (d *delegate) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, _ []byte) {
	id, _, ok := parseName(n.Name)
	if !ok || rtt <= 0 {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if h := d.members.hosts[id]; h != nil {
		h.latestRTT = rtt
		// memberlist reports only fast replies, so the path is no longer slow.
		h.slowSince = time.Time{}
		h.pingCount++
		switch h.pingCount {
		case 1:
			// Discard the first sample, which may include the WireGuard handshake.
			return
		case 2:
			// The average starts here, instead of creeping up from zero.
			h.rtt = rtt
		}
		d.members.smoothRTTLocked(h, rtt)
	}
}

// smoothRTTLocked averages the RTT as TCP does (RFC 6298). A new State is due only if the average has moved by more
// than an eighth.
func (m *members) smoothRTTLocked(h *host, rtt time.Duration) {
	h.rtt += (rtt - h.rtt) / 8
	if change := (h.rtt - h.publishedRTT).Abs(); change > h.publishedRTT/8 {
		h.publishedRTT = h.rtt
		// The next liveness tick publishes the change.
		m.stateChanged = true
	}
}

// parseName returns the host ID and boot nonce in the output of Record.Name. ok is false for any other text, including
// another spelling of the same values.
func parseName(name string) (id peer.ID, nonce uint64, ok bool) {
	idText, nonceText, _ := strings.Cut(name, "/")
	id, idErr := peer.ParseID(idText)
	nonce, nonceErr := strconv.ParseUint(nonceText, 16, 64)
	return id, nonce, idErr == nil && nonceErr == nil && name == nodeName(id, nonce)
}
