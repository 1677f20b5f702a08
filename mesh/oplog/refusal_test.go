package oplog

import (
	"slices"
	"testing"

	"weft/mesh/secret"
	"weft/peer"
)

func TestMalformedMessagesAreRefused(t *testing.T) {
	author := newLogAuthor(t, secret.New())
	first := author.epoch(t, 1, 2, 0)[0].Entry
	entry, header, list := first.Raw(), first.Payload, AppendEntries(nil, first)
	low, high := Head{Author: peer.ID{1}, Epoch: 1, Seq: 1}, Head{Author: peer.ID{2}, Epoch: 1, Seq: 1}
	digest := func(heads ...Head) []byte { return AppendDigest(nil, heads) }
	var crowd []Head
	for i := range MaxAuthors + 1 {
		crowd = append(crowd, Head{Author: peer.ID{byte(i >> 8), byte(i)}})
	}

	for name, err := range map[string]error{
		"entry: truncated":      errorOf(ParseEntry(entry[:len(entry)-1])),
		"entry: trailing byte":  errorOf(ParseEntry(append(slices.Clone(entry), 0))),
		"entry: later version":  errorOf(ParseEntry(slices.Concat([]byte{99}, entry[1:]))),
		"entry: oversized":      errorOf(ParseEntry(make([]byte, MaxEntry+1))),
		"list: truncated":       errorOf(SplitEntries(list[:len(list)-1])),
		"list: malformed entry": errorOf(SplitEntries(append(slices.Clone(list), 0, 1, 7))),
		"header: truncated":     errorOf(ParseEpochHeader(header[:len(header)-1])),
		"header: no snapshot":   errorOf(ParseEpochHeader(slices.Concat(header[:len(header)-4], make([]byte, 4)))),
		"header: half a TLV":    errorOf(ParseEpochHeader(append(slices.Clone(header), 1))),
		"header: oversized":     errorOf(ParseEpochHeader(slices.Concat(header, make([]byte, maxPayload)))),
		"digest: truncated":     errorOf(ParseDigest(digest(low)[1:])),
		"digest: unsorted":      errorOf(ParseDigest(digest(high, low))),
		"digest: repeated host": errorOf(ParseDigest(digest(low, low))),
		"digest: too many":      errorOf(ParseDigest(digest(crowd...))),
	} {
		if err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	if _, err := ParseDigest(digest(crowd[1:]...)); err != nil {
		t.Errorf("the digest of a full mesh: %v", err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestRestoreSkipsCorruptEntries(t *testing.T) {
	good := newLogAuthor(t, secret.New()).epoch(t, 1, 1, 0)[0].Entry
	entries, corrupt := newReplica().Restore(map[string][]byte{good.Key(): good.Raw(), good.Key() + "x": {1, 2}})
	if len(entries) != 1 || len(corrupt) != 1 {
		t.Errorf("restored %d entries and reported %v, want one each", len(entries), corrupt)
	}
}

func TestSizeCountsEntriesAfterAGap(t *testing.T) {
	r := newReplica()
	log := newLogAuthor(t, secret.New()).epoch(t, 1, 2, 2)
	log = slices.Delete(log, 2, 3)
	if mergeAll(t, r, log).Empty() || !new(Change).Empty() {
		t.Error("Empty does not tell whether there is something to write")
	}

	size := 0
	for _, e := range log {
		size += len(e.Raw())
	}
	if hosts, entries, bytes := r.Size(); hosts != 1 || entries != 3 || bytes != size {
		t.Errorf("%d hosts, %d entries and %d bytes; want 1, 3 and %d", hosts, entries, bytes, size)
	}
}

func TestRoomForHosts(t *testing.T) {
	r := newReplica()
	known, stranger := peer.IDOf(fakeIdentity(0)), peer.IDOf(fakeIdentity(MaxAuthors))
	for who := range MaxAuthors {
		if !r.HasRoom(stranger) {
			t.Fatalf("no room beside %d hosts", who)
		}
		if err := r.AddHost(fakeIdentity(who), &Change{}); err != nil {
			t.Fatal(err)
		}
	}
	if r.HasRoom(stranger) || !r.HasRoom(known) {
		t.Error("a full replica must have room for its own hosts, and no others")
	}

	r.setTombstone(r.feeds[known], departureOf(0), &Change{})
	if !r.HasRoom(stranger) {
		t.Error("a new host cannot take the place of a tombstone")
	}
}
