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
// metadata, such as its health, precedes its records and is withdrawn after them. The records that only feed
// listings, such as those of stopped containers, come last, so that they delay no name.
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

	mustWait := newReplacementTest(announced)
	newListings, announced := partition(announced, payload.NameKey.IsForDisplay)
	oldListings, withdrawn := partition(withdrawn, payload.NameKey.IsForDisplay)
	newMetadata, newNames := partition(announced, isMetadata)
	oldMetadata, oldNames := partition(withdrawn, isMetadata)
	deleteLate, deleteEarly := partition(oldNames, mustWait)

	add(payload.Set, newMetadata)
	add(payload.Delete, deleteEarly)
	add(payload.Set, newNames)
	add(payload.Delete, deleteLate)
	add(payload.Delete, oldMetadata)
	add(payload.Set, newListings)
	add(payload.Delete, oldListings)
	return drafts, errors.Join(errs...)
}

// newReplacementTest returns a test for the withdrawn records that must stay until the announced ones are served,
// because their name would not resolve in between.
func newReplacementTest(announced []payload.NameKey) func(withdrawn payload.NameKey) bool {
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

	replaced := map[place]bool{}
	newHolder := map[netip.Addr]string{}
	announcedStatic := map[payload.NameKey]bool{}
	for _, k := range announced {
		replaced[placeOf(k)] = true
		if k.Type == payload.TypeAddr && k.Owner() == "" {
			announcedStatic[payload.NameKey{Name: k.Name, Addr: k.Addr}] = true
		}
		if k.Addr.IsValid() {
			newHolder[k.Addr] = k.Container
		}
	}

	return func(k payload.NameKey) bool {
		// The old name must not resolve to an address that another container has now.
		holder, addrAnnounced := newHolder[k.Addr]
		takenOver := addrAnnounced && holder != k.Container

		// A static record, which has no owner, gets another key when it gains or loses a health check. Both keys are
		// one entry of the DNS table, so withdrawing the old one last would remove it.
		rekeyed := k.Owner() == "" && announcedStatic[payload.NameKey{Name: k.Name, Addr: k.Addr}]
		return replaced[placeOf(k)] && !takenOver && !rekeyed
	}
}

func isMetadata(k payload.NameKey) bool { return k.IsMark() || isProjectRecord(k) }

// partition splits ks into the keys that match and the rest.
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
