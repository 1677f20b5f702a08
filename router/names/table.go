package names

import "weft/dns"

// Table returns the current records of all hosts, even if DNS is disabled, and a channel that is closed when they
// change.
func (n *Names) Table() (_ *dns.Table, changed <-chan struct{}) {
	changed = n.zone.changed.Next()
	return n.zone.table.Load(), changed
}
