package mesh

// Stats is a snapshot of a Mesh's resource usage. Every value is bounded.
type Stats struct {
	Authors          int // known hosts, this one included; at most 4,096
	UnseenHosts      int // hosts not seen since startup that own no address space
	Entries          int // of all logs, pending epochs included
	LogBytes         int // size of these entries; at most 512 MiB
	PastBytes        int // size of this host's former epochs, as others have sent them; at most 99 MiB
	DiskQueue        int // values to be written to disk
	Inbox            int // received datagrams that wait; at most 1,024
	Outbox           int // own entries that wait to be sent; at most 1,024
	Relay            int // others' entries that wait to be forwarded; at most 1,024
	UnderlaySessions int // sessions on the underlay; at most Options.ConnLimit
	TunnelSessions   int // sessions through the tunnel; at most Options.ConnLimit
	// ActiveSyncs counts running syncs: at most 16 served, 32 joins, and a few more started by this host.
	ActiveSyncs int
	QueuedSyncs int // syncs waiting for a slot
}

// Stats returns the current resource usage, in time linear in the number of hosts and entries.
func (m *Mesh) Stats() Stats {
	// The queues and limits have locks of their own.
	own, relay := m.outbox.queueLens()
	stats := Stats{
		DiskQueue:        m.disk.queueLen(),
		Inbox:            len(m.gossip.inbox),
		Outbox:           own,
		Relay:            relay,
		UnderlaySessions: m.server.underlayConns.Open(),
		TunnelSessions:   m.server.tunnelConns.Open(),
	}
	stats.ActiveSyncs, stats.QueuedSyncs = m.syncer.schedule.countTurns()

	m.mu.Lock()
	defer m.mu.Unlock()
	for id, h := range m.members.hosts {
		if !h.seenInGossip && !m.opts.IsRequired(id) {
			stats.UnseenHosts++
		}
	}
	stats.PastBytes = m.logs.own.Bytes()
	stats.Authors, stats.Entries, stats.LogBytes = m.logs.replica.Size()
	return stats
}
