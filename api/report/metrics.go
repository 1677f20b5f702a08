package report

import "weft/api"

// sampleSet collects Prometheus samples.
type sampleSet struct {
	samples   []api.Sample
	nicknames map[string]string // of hosts, by peer ID
}

// Metrics converts a report to Prometheus samples. Label cardinality is bounded by the number of peers. Every
// "peer" label is accompanied by a "name" label with the host's nickname.
func Metrics(r Report) []api.Sample {
	set := &sampleSet{nicknames: map[string]string{}}
	for _, p := range r.Router.Peers {
		set.nicknames[p.ID] = p.Nickname
	}

	set.addGauge("weft_info", "Constant 1, labelled with this host's version, peer, name and datapath.", 1,
		map[string]string{
			"version":  r.Version,
			"peer":     r.Router.ID,
			"name":     r.Router.Nickname,
			"datapath": r.Router.Datapath,
		})
	set.addGauge("weft_notices", "Notices that need an operator's attention; weft status lists them.",
		float64(len(r.Router.Notices)), nil)
	set.addHostMetrics(r.Router)
	set.addMeshMetrics(r.Router)
	set.addServiceMetrics(r)
	for _, d := range r.Router.Dropped {
		set.addCounter("weft_dropped_packets_total", "Packets that this host has dropped, by reason.",
			float64(d.Packets), map[string]string{"reason": d.Reason})
	}

	// The address range: each host's share, and how much of it is reachable.
	if ipam := r.IPAM; ipam != nil {
		var reachable float64
		for _, o := range ipam.Owners {
			if o.Reachable {
				reachable += float64(o.IPs)
			}
			set.addGauge("weft_ipam_owned_ips", "Addresses owned, by host.", float64(o.IPs), set.hostLabels(o.ID))
			// Active is -1 for other hosts, whose usage is unknown here.
			if o.Active >= 0 {
				set.addGauge("weft_ipam_active_ips", "Addresses in use on this host.", float64(o.Active), nil)
			}
		}

		// These gauges mean nothing until the range has been divided.
		if len(ipam.Owners) > 0 {
			set.addGauge("weft_ipam_reachable_ips", "Addresses owned by this host and by reachable ones.",
				reachable, nil)
			set.addGauge("weft_ipam_voters", "Hosts that vote on the removal of dead hosts.",
				float64(len(ipam.Electors)), nil)
			set.addGauge("weft_ipam_reachable_voters", "Voters that are reachable, including this host.",
				float64(ipam.ReachableElectors), nil)
		}
		// As its hosts are replaced, a mesh uses up some finite resources, such as room in the oplogs.
		for _, l := range ipam.Limits {
			set.addGauge("weft_limit_used_ratio", "Share of a limit on the life of the mesh that is used.",
				float64(l.Used)/float64(l.Max), map[string]string{"limit": l.Name})
		}
	}

	if d := r.DNS; d != nil {
		set.addGauge("weft_dns_entries", "DNS records in the mesh.", float64(len(d.Entries)), nil)
	}
	set.addGauge("weft_attached_containers", "Attached containers, including stopped ones that keep their addresses.",
		float64(len(r.Attachments)), nil)
	return set.samples
}

func (set *sampleSet) addGauge(name, help string, v float64, labels map[string]string) {
	set.samples = append(set.samples, api.Sample{Name: name, Help: help, Labels: labels, Value: v})
}

func (set *sampleSet) addCounter(name, help string, v float64, labels map[string]string) {
	set.samples = append(set.samples, api.Sample{Name: name, Help: help, Counter: true, Labels: labels, Value: v})
}

// hostLabels returns the labels that identify a host.
func (set *sampleSet) hostLabels(peer string) map[string]string {
	return map[string]string{"peer": peer, "name": set.nicknames[peer]}
}

// addHostMetrics adds the samples for members and tunnels.
func (set *sampleSet) addHostMetrics(r Router) {
	// Every state is reported even if its count is 0, so that its series does not come and go.
	states := map[string]int{StateEstablished: 0, StateConnecting: 0, StateRetrying: 0, StateFailed: 0}
	for _, conn := range r.Connections {
		states[conn.State]++
	}
	set.addGauges("weft_connections", "Connections, by state.",
		"state", states)

	states = map[string]int{PeerAlive: 0, PeerFailed: 0, PeerLeft: 0, PeerUnseen: 0, PeerEvicted: 0}
	for _, peer := range r.Peers {
		// A host whose address ranges another host has taken over is no longer a member. It is counted only if it was
		// evicted.
		if peer.TakenBy != "" && peer.State != PeerEvicted {
			continue
		}
		states[peer.State]++

		// This host has no tunnel to itself, and stopped or evicted hosts are not expected to be up.
		if peer.Self || peer.State == PeerLeft || peer.State == PeerEvicted {
			continue
		}
		up := 0.0
		if peer.Established {
			up = 1
		}
		set.addGauge("weft_peer_up",
			"Whether the tunnel to a host is up: 1 or 0. Hosts that were stopped, evicted or taken over have none.",
			up, set.hostLabels(peer.ID))
		if peer.RouterDown {
			set.addGauge("weft_peer_router_down",
				"1 for each host whose router has stopped responding while its tunnel still answers.",
				1, set.hostLabels(peer.ID))
		}
	}

	set.addGauges("weft_peers", "Members of the mesh, this host included, by state.",
		"state", states)

	for _, conn := range r.Connections {
		// A connection without a peer is a target that has no tunnel.
		if conn.Peer == "" {
			continue
		}

		set.addCounter("weft_received_bytes_total", "Bytes received through the tunnel, by peer.",
			float64(conn.RxBytes), set.hostLabels(conn.Peer))
		set.addCounter("weft_sent_bytes_total", "Bytes sent through the tunnel, by peer.",
			float64(conn.TxBytes), set.hostLabels(conn.Peer))
		if conn.RTT > 0 && conn.State == StateEstablished {
			set.addGauge("weft_peer_round_trip_seconds", "Round-trip time to a host through the tunnel.",
				conn.RTT.Seconds(), set.hostLabels(conn.Peer))
		}
		if conn.Loss != nil {
			set.addGauge("weft_peer_packet_loss_ratio",
				"Fraction of pings to a host through the tunnel that were lost, from 0 to 1.",
				*conn.Loss, set.hostLabels(conn.Peer))
		}
	}
}

// addMeshMetrics adds the event counters, oplog sizes and queue depths.
func (set *sampleSet) addMeshMetrics(r Router) {
	for _, c := range r.Counters {
		set.addCounter("weft_mesh_events_total",
			"Mesh events since startup, such as joins, refusals and rejected entries, by kind.",
			float64(c.Count), map[string]string{"event": c.Event})
	}
	for _, rejected := range r.Rejected {
		labels := set.hostLabels(rejected.Peer)
		labels["reason"] = rejected.Reason
		set.addCounter("weft_mesh_rejected_total",
			"Rejected messages and oplog entries, by member and reason. An empty peer stands for several members.",
			float64(rejected.Count), labels)
	}

	// The sizes of the oplogs, and the queues and sessions that replicate them.
	oplog := r.Log
	set.addGauge("weft_mesh_log_hosts", "Hosts whose oplogs are stored here, including this one.",
		float64(oplog.Hosts), nil)
	set.addGauge("weft_mesh_log_strangers",
		"Hosts with a stored oplog that have not been seen since startup, and on which no address range depends.",
		float64(oplog.Strangers), nil)
	set.addGauge("weft_mesh_log_entries", "Stored oplog entries.", float64(oplog.Entries), nil)
	set.addGauge("weft_mesh_log_bytes", "Size of the stored oplog entries in bytes.", float64(oplog.Bytes), nil)
	set.addGauge("weft_mesh_past_bytes", "Bytes of this host's earlier oplogs that other hosts have sent back.",
		float64(oplog.PastBytes), nil)

	set.addGauges("weft_mesh_queue_depth", "Queued entries, values or datagrams, by queue. All queues are bounded.",
		"queue", map[string]int{
			"disk":   oplog.DiskQueue,
			"inbox":  oplog.Inbox,
			"outbox": oplog.Outbox,
			"relay":  oplog.Relay,
		})
	set.addGauges("weft_mesh_sessions", "Open inbound sessions, by origin.",
		"side", map[string]int{"underlay": oplog.Guests, "tunnel": oplog.Locals})
	set.addGauges("weft_mesh_exchanges", "Oplog syncs that are in progress or queued.",
		"state", map[string]int{"under way": oplog.Exchanges, "waiting": oplog.Turns})
}

// addGauges adds a gauge for each value of one label.
func (set *sampleSet) addGauges(name, help, label string, counts map[string]int) {
	for value, n := range counts {
		set.addGauge(name, help, float64(n), map[string]string{label: value})
	}
}
