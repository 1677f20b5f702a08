package dns

import (
	"strings"

	miekg "github.com/miekg/dns"
)

// srvWeight is the weight of all SRV records. With 0, HAProxy would send a server no requests.
const srvWeight = 1

// srvFixedLen is the length of an SRV record's priority, weight and port, which precede its target.
const srvFixedLen = 6

// answerData returns the data with which a record is answered.
//
// Hosts announce ID.NAME as the target of a container's SRV records, since containers that share NAME
// may offer different services. While no other container has NAME, the target is NAME itself, which
// still resolves after the container is recreated: clients such as etcd store targets.
func (t *Table) answerData(e *entry) string {
	if e.rtype != miekg.TypeSRV {
		return e.data
	}
	return t.srvData(e)
}

// srvData shortens the target of an SRV record from ID.NAME to NAME, if only its container has NAME.
func (t *Table) srvData(e *entry) string {
	target := e.data[srvFixedLen:]
	// The target is in wire form, so its first byte is the length of the first label.
	name, byID := strings.CutPrefix(target[1:], e.owner)
	if e.owner == "" || !byID || int(target[0]) != len(e.owner) {
		return e.data
	}
	if !t.resolvesOnlyTo(name, e.owner) {
		return e.data
	}
	return e.data[:srvFixedLen] + name
}

// resolvesOnlyTo reports whether a name in wire form has served addresses, all of which belong to the container with
// the ID owner.
func (t *Table) resolvesOnlyTo(name, owner string) (found bool) {
	var buf [maxName + 2]byte
	n := t.names.get(append(buf[:0], name...))
	if n == nil {
		return false
	}

	for _, rtype := range [...]uint16{miekg.TypeA, miekg.TypeAAAA} {
		for _, a := range n.entriesOf(rtype) {
			if t.isHidden(&a) {
				continue
			}
			if a.owner != owner {
				return false
			}
			found = true
		}
	}
	return found
}
