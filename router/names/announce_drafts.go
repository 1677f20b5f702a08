package names

import (
	"errors"
	"net/netip"
	"slices"

	"weft/mesh/oplog"
	"weft/router/payload"
	"weft/router/replicated"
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
func nameDrafts(withdrawn, announced []payload.NameKey) ([]oplog.Draft, error) {
	var drafts []oplog.Draft
	var errs []error
	add := func(op payload.Op, keys []payload.NameKey) {
		slices.SortFunc(keys, payload.NameKey.Compare)
		for _, k := range keys {
			b, err := payload.EncodeName(op, k)
			if err != nil {
				errs = append(errs, err)
				continue
			}
			drafts = append(drafts, oplog.Draft{Kind: oplog.KindName, Payload: b})
		}
	}

	// A new record replaces an old one if both have the same name and type.
	type place struct {
		name string
		kind payload.NameType
	}
	placeOf := func(k payload.NameKey) place {
		// A CNAME can replace an address.
		if k.Type == payload.TypeCNAME {
			k.Type = payload.TypeAddr
		}
		return place{k.Name, k.Type}
	}

	// Index the announced records, to decide below which withdrawals must wait for them.
	replaced := map[place]bool{}
	newOwner := map[netip.Addr]string{}
	// A static record that gains or loses a health check is one entry of the DNS table under two keys, so
	// withdrawing the old key last would remove it.
	announcedStatic := map[payload.NameKey]bool{}
	for _, k := range announced {
		replaced[placeOf(k)] = true
		if k.Type == payload.TypeAddr && k.Owner() == "" {
			announcedStatic[payload.NameKey{Name: k.Name, Addr: k.Addr}] = true
		}
		if k.Addr.IsValid() {
			newOwner[k.Addr] = k.Container
		}
	}

	stopped, announced := partition(announced, payload.NameKey.IsForDisplay)
	unstopped, withdrawn := partition(withdrawn, payload.NameKey.IsForDisplay)
	metadata, names := partition(announced, isMetadata)
	oldMetadata, withdrawn := partition(withdrawn, isMetadata)
	// A withdrawal waits if a new record replaces it, unless another container takes over its address, or the new
	// record is the same static one.
	var deleteEarly, deleteLate []payload.NameKey
	for _, k := range withdrawn {
		rekeyed := announcedStatic[payload.NameKey{Name: k.Name, Addr: k.Addr, Container: k.Owner()}]
		owner, addrAnnounced := newOwner[k.Addr]
		takenOver := addrAnnounced && owner != k.Container
		if replaced[placeOf(k)] && !takenOver && !rekeyed {
			deleteLate = append(deleteLate, k)
		} else {
			deleteEarly = append(deleteEarly, k)
		}
	}

	add(payload.Set, metadata)
	add(payload.Delete, deleteEarly)
	add(payload.Set, names)
	add(payload.Delete, deleteLate)
	add(payload.Delete, oldMetadata)
	add(payload.Set, stopped)
	add(payload.Delete, unstopped)
	return drafts, errors.Join(errs...)
}

func isMetadata(k payload.NameKey) bool { return k.IsMark() || isProjectRecord(k) }

// partition splits ks into the keys that satisfy which and the rest.
func partition(ks []payload.NameKey, matches func(payload.NameKey) bool) (yes, no []payload.NameKey) {
	for _, k := range ks {
		if matches(k) {
			yes = append(yes, k)
		} else {
			no = append(no, k)
		}
	}
	return yes, no
}

// claimKind describes the entries that claim addresses outside the IPAM range.
var claimKind = replicated.Kind[netip.Prefix]{
	ID:      oplog.KindClaim,
	Encode:  func(o payload.Op, p netip.Prefix) ([]byte, error) { return payload.EncodeClaim(o, p), nil },
	Compare: netip.Prefix.Compare,
}

func claimDrafts(announced, wanted map[netip.Prefix]bool) []oplog.Draft {
	// Encoding a claim cannot fail.
	ds, _ := claimKind.Drafts(announced, wanted)
	return ds
}
