package attach

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api"
	"weft/internal/workload"
	"weft/router/internal/access"
)

// LabelAllow lists the sources and ports from which a container accepts mesh connections.
const LabelAllow = workload.LabelAllow

// Access holds a container's access rules. They are stored with its attachment.
type Access struct {
	From  AccessOrigin
	Rules string `json:",omitempty"` // as written; possibly malformed
	// Literal is set for rules that release 0.3.0 has stored. Their names are never read as NAME.NETWORK, which would
	// admit sources that the user has not asked for.
	Literal bool `json:"-"`
}

// storedAccess is Access in the state file. Release 0.3.0 wrote no Networks, and drops it when it rewrites the rules.
type storedAccess struct {
	plainAccess
	Networks bool `json:",omitempty"` // the rules may use NAME.NETWORK
}

// plainAccess is Access without its JSON methods.
type plainAccess Access

// MarshalJSON implements [json.Marshaler].
func (x Access) MarshalJSON() ([]byte, error) {
	return json.Marshal(storedAccess{plainAccess(x), !x.Literal && strings.Contains(x.Rules, ".")})
}

// UnmarshalJSON implements [json.Unmarshaler].
func (x *Access) UnmarshalJSON(b []byte) error {
	var stored storedAccess
	err := json.Unmarshal(b, &stored)
	*x = Access(stored.plainAccess)
	x.Literal = !stored.Networks && strings.Contains(x.Rules, ".")
	return err
}

// AccessOrigin says where a container's access rules came from.
type AccessOrigin string

// The origins. The zero value means that the container has no rules, and that weft has not read its labels.
const (
	AccessOpen  AccessOrigin = "open"  // a Docker container without the label
	AccessLabel AccessOrigin = "label" // LabelAllow
	AccessFlag  AccessOrigin = "flag"  // `weft attach --allow`, which overrides the label
	// AccessUnread means that Docker did not provide the labels in time. All is denied until it does.
	AccessUnread AccessOrigin = "unread"
	// AccessLost means that the firewall had rules which the state file lacks. All is denied until there are new ones.
	AccessLost AccessOrigin = "lost"
	// AccessReset means that `weft reset` has discarded the rules of AccessFlag. All is denied until there are new
	// ones, even if there is a label, which may allow more than they did.
	AccessReset AccessOrigin = "reset"
)

// Restricted reports whether the container accepts only what its rules allow.
func (x Access) Restricted() bool { return x.From != "" && x.From != AccessOpen }

func (x Access) overridesLabel() bool { return x.From == AccessFlag || x.From == AccessReset }

// needsKeeping reports whether the rules cannot be derived from the container's labels again.
func (x Access) needsKeeping() bool { return x.overridesLabel() || x.From == AccessLost }

// withLabels returns the rules of a container whose labels have been read. Labels cannot change, so a missing
// one lifts no rules.
func (x Access) withLabels(key string, labels map[string]string) Access {
	var lists []string
	for _, label := range slices.Sorted(maps.Keys(labels)) {
		if workload.IsAllowLabel(label) {
			lists = append(lists, labels[label])
		}
	}
	switch {
	case x.overridesLabel(), x.From == AccessLabel && x.Rules == strings.Join(lists, ","):
	case lists != nil:
		return Access{From: AccessLabel, Rules: strings.Join(lists, ",")}
	case x.From == AccessUnread, x.From == "" && runtimeOf(key) == RuntimeDocker:
		return Access{From: AccessOpen}
	}
	return x
}

// checkAllow rejects malformed rules. Docker's label cannot be rejected, so a malformed one denies everything instead.
func (req Request) checkAllow(domain string) error {
	switch {
	case req.Allow == nil:
		return nil
	case req.RemoveAllow:
		return api.BadRequest("", "allow and removeAllow exclude each other")
	}
	return checkRules(*req.Allow, "--allow ", domain)
}

// checkRules rejects malformed rules. setting is how the user has introduced them.
func checkRules(rules, setting, domain string) error {
	if _, err := access.Parse(rules, domain); err != nil {
		return api.BadRequest("for example "+setting+"api:5432,10.32.1.0/24:53/udp",
			"invalid access rules: %v", err)
	}
	return nil
}

// labelTimeout is how long a join waits for the container's labels while Docker is known to respond.
const labelTimeout = 5 * time.Second

// joinAccess returns the rules of a Docker container that is joining a network, so that they apply to its first
// packet. Docker blocks inspections of that container, but still lists it. name is set if it was listed.
func (n *Networks) joinAccess(ctx context.Context, key string) (_ Access, name string) {
	if a := n.store.get(key); a != nil && a.Access.From != "" && a.Access.From != AccessUnread {
		return a.Access, ""
	}
	limit := labelTimeout
	if !n.EngineAnswers() { // at startup, Docker starts containers before serving its API
		limit = startingTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	name, labels, err := n.cs.o.Docker.NameAndLabels(ctx, key)
	if err != nil {
		n.cs.o.Log.Info("the container accepts no mesh connections until Docker provides its labels",
			"container", shortKey(key), "err", err)
		return Access{From: AccessUnread}, ""
	}
	return Access{}.withLabels(key, labels), name
}

// keepGuarded keeps containers closed if the firewall has rules for them that a stale or new state file lacks.
func (cs *Containers) keepGuarded(tx *storeTx) error {
	enforced, err := cs.o.Host.Access()
	if err != nil {
		return err
	}
	guarded := func(p netip.Prefix) bool { return slices.Contains(enforced.Guarded, p.Addr()) }
	var changed []*attachment
	for _, a := range tx.attached {
		if !a.Access.Restricted() && slices.ContainsFunc(a.Addrs, guarded) {
			b := a.clone()
			b.Access = Access{From: AccessLost}
			changed = append(changed, b)
		}
	}
	if len(changed) == 0 {
		return nil
	}
	return tx.put(changed...)
}

// Restricted returns the addresses of the running containers that have access rules.
func (cs *Containers) Restricted() (addrs []netip.Addr) {
	for _, a := range cs.store.all() {
		if !a.running || !a.Access.Restricted() {
			continue
		}
		for _, p := range a.Addrs {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs
}

// unguarded omits the peers with access rules, which would drop a test's connections.
func (cs Examiner) unguarded(peers []Peer) []Peer {
	if cs.o.Guarded == nil {
		return peers
	}
	guarded := cs.o.Guarded()
	return slices.DeleteFunc(slices.Clone(peers), func(p Peer) bool { return guarded[p.Addr] })
}
