package names

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"weft/api"
	"weft/dns"
	"weft/internal/shell"
	"weft/router/names/healthcheck"
	"weft/router/payload"
	"weft/router/statefile/statedb"
)

// ErrNoSuchName is returned when a removal matches no record.
var ErrNoSuchName = api.NotFound("`weft status dns` lists the names", "there is no such name to remove")

// AliasWarnings returns the reasons why a CNAME record would not be served.
func (n *Names) AliasWarnings(fqdn, target string) (out []string) {
	table := n.zone.table.Load()
	if slices.ContainsFunc(table.VisibleRecords(fqdn), func(o dns.Record) bool { return o.Addr.IsValid() }) {
		out = append(out, fmt.Sprintf("%s has addresses, which take precedence over the alias", fqdn))
	}

	// The records of unreachable hosts count too, because they apply again when their host returns.
	for _, other := range table.AllRecords(fqdn) {
		if other.Type() == "CNAME" && other.Target != target {
			out = append(out, fmt.Sprintf("%s also has the target %s, and DNS answers with only one of them: "+
				"on the host that added that target, run `weft dns-remove --cname %s -h %s`",
				fqdn, other.Target, shell.Quote(other.Target), shell.Quote(fqdn)))
		}
	}

	// Follow the CNAME records from the target, to see whether they lead back to the new name.
	for name, steps := target, 0; steps < 8; steps++ {
		if name == fqdn {
			return append(out, fmt.Sprintf("%s forms a CNAME loop via %s, so queries for it fail", fqdn, target))
		}
		records := table.VisibleRecords(name)
		i := slices.IndexFunc(records, func(o dns.Record) bool { return o.Type() == "CNAME" })
		if i < 0 {
			break
		}
		name = records[i].Target
	}
	return out
}

// Change adds static records, which belong to no container, and removes those that match remove. An added
// record loses its health check, if it had one.
func (n *Names) Change(add []payload.NameKey, remove func(payload.NameKey) bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.changeLocked(add, nil, remove)
}

// changeLocked adds or removes static records: those that `weft dns-add` has created without a container. checks has
// the health checks of the added records. remove selects the records to delete, and is nil if there are none. It is
// called twice for each record: for the state file, and for the memory.
//
// The state file is written first, so an error changes nothing. n.mu must be held.
func (n *Names) changeLocked(
	add []payload.NameKey,
	checks map[healthcheck.Target]healthcheck.Status,
	remove func(payload.NameKey) bool,
) error {
	// Collect the changes to the state file.
	put := map[string][]byte{}
	var del []string
	newRecords := map[payload.NameKey]bool{}
	for _, k := range add {
		if !n.staticRecords[k] {
			newRecords[k] = true
		}

		// Other hosts learn of a record from this host's oplog, its replicated log. Refuse one that cannot be encoded
		// for it.
		if _, err := payload.EncodeName(payload.Set, k); err != nil {
			return err
		}
		b, err := json.Marshal(storedName{
			FQDN:  k.Name,
			Addr:  k.Addr,
			Type:  k.Type,
			Port:  k.Port,
			Data:  k.Data,
			Check: checks[checkTarget(k)].Check.String(),
		})
		if err != nil {
			return err
		}
		put[staticKey(k)] = b
	}

	// The oplog has a limited size. When it is full, the records of containers are left out, but static ones never are.
	// So static records are limited to staticRoom, or they would leave containers without names.
	if free := max(0, n.wanted.Load().staticRoom-len(n.staticRecords)); len(newRecords) > free {
		return api.Conflict("add them on another host, or remove some that `weft status dns` lists",
			"this host's oplog has room for %d more records, not %d", free, len(newRecords))
	}

	for k := range n.staticRecords {
		if remove != nil && remove(k) {
			del = append(del, staticKey(k))
		}
	}
	if remove != nil && len(del) == 0 {
		return ErrNoSuchName
	}

	if err := n.opts.File.Apply(bucketStatic, put, del); err != nil {
		return err
	}

	// The change is on disk, so repeat it in memory.
	n.staticChanges++
	for _, k := range add {
		k.Container = "" // as in the state file, which does not store it
		n.staticRecords[k] = true
		// For a record without a check, the status is zero, which removes an earlier check.
		n.checks.Set(checkTarget(k), checks[checkTarget(k)])
	}
	for k := range n.staticRecords {
		if remove != nil && remove(k) {
			delete(n.staticRecords, k)
			n.checks.Set(checkTarget(k), healthcheck.Status{})
		}
	}
	return nil
}

// storedName is the JSON form of a static record in the state file.
type storedName struct {
	FQDN  string           `json:"FQDN"`
	Addr  netip.Addr       `json:"Addr"`
	Type  payload.NameType `json:"Type,omitempty"`
	Port  uint16           `json:"Port,omitempty"`
	Data  string           `json:"Data,omitempty"`
	Check string           `json:"Check,omitempty"` // release 0.2.0 ignores it, and serves the record as healthy
}

// bucketStatic is the state file's bucket of static records.
const bucketStatic = "static"

// staticKey is a name's key in the state file.
func staticKey(k payload.NameKey) string {
	if k.Type == payload.TypeCNAME {
		return k.Name + " CNAME " + k.Data
	}
	return k.Name + " " + k.Addr.String()
}

// loadStatic returns the static records, and gives their health checks to a monitor.
func loadStatic(db statedb.Store, checks *healthcheck.Monitor) (map[payload.NameKey]bool, error) {
	corrupt := func(key string, err error) error { return fmt.Errorf("read name %q from the state file: %w", key, err) }
	stored, err := statedb.LoadJSON[storedName](db, bucketStatic, corrupt)
	if err != nil {
		return nil, err
	}

	all := map[payload.NameKey]bool{}
	for k, n := range stored {
		if n.Check != "" {
			c, err := healthcheck.Parse(n.Check)
			if err != nil {
				return nil, corrupt(k, err)
			}

			// The result is not stored here: resumeChecks takes it from the oplog.
			checks.Set(healthcheck.Target{Name: n.FQDN, Addr: n.Addr}, healthcheck.Status{Check: c})
		}
		all[payload.NameKey{Name: n.FQDN, Addr: n.Addr, Type: n.Type, Port: n.Port, Data: n.Data}] = true
	}
	return all, nil
}

// Static returns the sorted static names of an address.
func (n *Names) Static(ip netip.Addr) (found []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for k := range n.staticRecords {
		if k.Addr == ip {
			found = append(found, k.Name)
		}
	}
	slices.Sort(found)
	return found
}
