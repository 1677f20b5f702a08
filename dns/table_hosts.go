package dns

import (
	"maps"
	"slices"
)

// maxHosts limits the hosts in a table, whose indexes have 16 bits.
const maxHosts = 1 << 16

// hostList holds the state of the hosts that have registered records. Entries refer to a host by its index.
type hostList struct {
	index    map[string]uint16
	list     []hostState
	editedBy *editToken // the edit that may change the list in place
}

type hostState struct {
	name string
	HostState
}

// HostState is the state of a host that affects how its records are served. The zero value is a reachable,
// nearby host.
type HostState struct {
	// Rank is the host's distance. Lower ranks are listed first, and equal ranks in random order.
	Rank uint16
	// Hidden hosts' records are kept but not served.
	Hidden bool
	// RouterDown hosts cannot withdraw their records, so these count as down.
	RouterDown bool
}

// isHidden reports whether the host of an entry is hidden, so that the entry is not served.
func (t *Table) isHidden(e *entry) bool { return t.hosts.list[e.host].Hidden }

// SetHost sets a host's state, in time independent of its number of records. It does nothing if the host is
// new and the table is at its host limit.
func (e *Edit) SetHost(host string, s HostState) {
	i, ok := e.ensureHost(host)
	if !ok || e.table.hosts.list[i].HostState == s {
		return
	}
	e.mutableHosts().list[i].HostState = s
}

// ensureHost returns a host's index, adding the host if necessary. ok is false at the host limit.
func (e *Edit) ensureHost(name string) (i uint16, ok bool) {
	if i, ok := e.table.hosts.index[name]; ok {
		return i, true
	}
	if len(e.table.hosts.list) == maxHosts {
		return 0, false
	}

	h := e.mutableHosts()
	i = uint16(len(h.list))
	h.list, h.index[name] = append(h.list, hostState{name: name}), i
	return i, true
}

// mutableHosts returns a host list that this edit may modify in place.
func (e *Edit) mutableHosts() *hostList {
	if old := e.table.hosts; old.editedBy != e.token {
		e.table.hosts = &hostList{index: maps.Clone(old.index), list: slices.Clone(old.list), editedBy: e.token}
	}
	return e.table.hosts
}

// sameHidden reports whether both tables hide the same of their common hosts.
func (t *Table) sameHidden(o *Table) bool {
	if t.hosts == o.hosts {
		return true
	}
	for i, h := range o.hosts.list {
		if i < len(t.hosts.list) && t.hosts.list[i].Hidden != h.Hidden {
			return false
		}
	}
	return true
}

// Hosts returns the number of hosts that ever had records or state in this table or its predecessors.
func (t *Table) Hosts() int { return len(t.hosts.list) }

// SameHosts reports whether both tables have the same hosts in the same states.
func (t *Table) SameHosts(o *Table) bool {
	return t.hosts == o.hosts || slices.Equal(t.hosts.list, o.hosts.list)
}
