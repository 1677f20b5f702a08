package names

import (
	"errors"
	"net/netip"
	"slices"

	"weft/mesh"
	"weft/router/internal/replicated"
	"weft/router/payload"
)

// nameDrafts returns the entries that withdraw and announce records. Other hosts may answer queries between
// any two entries, so the order matters.
//
// A name whose value changes is announced before it is withdrawn, so that it always resolves. Other
// withdrawals come first, in particular an address that now belongs to another container. A container's
// metadata, such as its health, precedes its records and is withdrawn after them. The records of stopped
// containers come last, so that they delay no name.
//
// A record that cannot be encoded is skipped and reported.
func nameDrafts(withdrawn, announced []payload.NameKey) ([]mesh.Draft, error) {
	var drafts []mesh.Draft
	var errs []error
	add := func(o payload.Op, ks []payload.NameKey) {
		slices.SortFunc(ks, payload.NameKey.Compare)
		for _, k := range ks {
			b, err := payload.EncodeName(o, k)
			if err != nil {
				errs = append(errs, err)
				continue
			}
			drafts = append(drafts, mesh.Draft{Kind: mesh.KindName, Payload: b})
		}
	}

	type place struct {
		name string
		kind payload.NameType
	}
	at := func(k payload.NameKey) place {
		// A CNAME can replace an address.
		if k.Type == payload.TypeCNAME {
			k.Type = payload.TypeAddr
		}
		return place{k.Name, k.Type}
	}

	replaced := map[place]bool{}
	tenant := map[netip.Addr]string{}
	// A static record that gains or loses a health check is one entry of the DNS table under two keys, so
	// withdrawing the old key last would remove it.
	static := map[payload.NameKey]bool{}
	for _, k := range announced {
		replaced[at(k)] = true
		if k.Type == payload.TypeAddr && k.Owner() == "" {
			static[payload.NameKey{Name: k.Name, Addr: k.Addr}] = true
		}
		if k.Addr.IsValid() {
			tenant[k.Addr] = k.Container
		}
	}

	stopped, announced := partition(announced, payload.NameKey.IsStopped)
	started, withdrawn := partition(withdrawn, payload.NameKey.IsStopped)
	marks, names := partition(announced, isMetadata)
	gone, withdrawn := partition(withdrawn, isMetadata)
	var first, last []payload.NameKey
	for _, k := range withdrawn {
		rekeyed := static[payload.NameKey{Name: k.Name, Addr: k.Addr, Container: k.Owner()}]
		if by, moved := tenant[k.Addr]; !rekeyed && replaced[at(k)] && (!moved || by == k.Container) {
			last = append(last, k)
		} else {
			first = append(first, k)
		}
	}

	add(payload.Set, marks)
	add(payload.Delete, first)
	add(payload.Set, names)
	add(payload.Delete, last)
	add(payload.Delete, gone)
	add(payload.Set, stopped)
	add(payload.Delete, started)
	return drafts, errors.Join(errs...)
}

func isMetadata(k payload.NameKey) bool { return k.IsMark() || isProjectRecord(k) }

// partition splits ks into the keys that satisfy which and the rest.
func partition(ks []payload.NameKey, which func(payload.NameKey) bool) (yes, no []payload.NameKey) {
	for _, k := range ks {
		if which(k) {
			yes = append(yes, k)
		} else {
			no = append(no, k)
		}
	}
	return yes, no
}

// claimKind describes the entries that claim addresses outside the IPAM range.
var claimKind = replicated.Kind[netip.Prefix]{
	ID:      mesh.KindClaim,
	Encode:  func(o payload.Op, p netip.Prefix) ([]byte, error) { return payload.EncodeClaim(o, p), nil },
	Compare: netip.Prefix.Compare,
}

func claimDrafts(announced, wanted map[netip.Prefix]bool) []mesh.Draft {
	// Encoding a claim cannot fail.
	ds, _ := claimKind.Drafts(announced, wanted)
	return ds
}
