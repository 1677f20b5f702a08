package dns

import (
	"maps"
	"net/netip"
	"sync"
	"time"
)

// maxAbsentNames limits [AbsentNames]. Further names are not remembered.
const maxAbsentNames = 1 << 18

// AbsentNames remembers in which subnets containers have a name although the table lacks their records, for example
// because they are stopped. Such a name stays reserved for the network's Compose project. The zero value is empty, and
// safe for concurrent use.
type AbsentNames struct {
	mu      sync.RWMutex // guards the field below
	addedAt map[nameInSubnet]time.Time
}

type nameInSubnet struct {
	name   string // in wire form
	subnet netip.Prefix
}

// Add adds or renews a valid, fully qualified name in lower case. addr is a container's address, with the length of its
// subnet.
func (a *AbsentNames) Add(fqdn string, addr netip.Prefix) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.addedAt == nil {
		a.addedAt = map[nameInSubnet]time.Time{}
	}
	key := nameInSubnet{toWire(fqdn), addr.Masked()}
	if _, known := a.addedAt[key]; known || len(a.addedAt) < maxAbsentNames {
		a.addedAt[key] = time.Now()
	}
}

// Expire forgets the names that have not been added for some time.
func (a *AbsentNames) Expire(age time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.addedAt, func(_ nameInSubnet, at time.Time) bool { return time.Since(at) > age })
}

// has reports whether a name in wire form is remembered in a subnet. a may be nil.
func (a *AbsentNames) has(name string, subnet netip.Prefix) bool {
	if a == nil {
		return false
	}

	a.mu.RLock()
	defer a.mu.RUnlock()
	_, known := a.addedAt[nameInSubnet{name, subnet}]
	return known
}

// SetAbsent makes the table, and those derived from it, consult names. Unlike records, these may change at any time.
func (e *Edit) SetAbsent(names *AbsentNames) { e.table.absent = names }
