package oplog

import (
	"bytes"
	"crypto/ed25519"
	"testing"

	"weft/peer"
)

// An epoch header brings its own key, so any member could otherwise begin an epoch in another host's name.
func TestEntryNeedsItsAuthorsKey(t *testing.T) {
	s := wireSecret(t)
	forger := newIdentity(t)
	victim := newIdentity(t).ID()
	payload, err := NewEpochHeader(forger, s, 0, 77, 12).MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	raw := wireEntry(t, forger, Entry{Epoch: 3, Seq: 1, Kind: KindEpochHeader, Payload: payload}).Raw()
	signed := bytes.Clone(raw[:len(raw)-ed25519.SignatureSize])
	copy(signed[1:], victim[:])
	forged, err := ParseEntry(append(signed, forger.Sign(signedEntry(s.MeshID(), signed))...))
	if err != nil || forged.Author != victim {
		t.Fatalf("the forged entry is by %v: %v", forged.Author, err)
	}

	if _, err := VerifyEpochHeader(forged, s); err == nil {
		t.Error("accepted an epoch header that another host has signed")
	}
}

func gossipFrom(sender peer.ID) Origin { return Origin{Source: FromGossip, Peer: sender} }

func inSyncWith(sender peer.ID, req *Request) Origin {
	return Origin{Source: FromSync, Peer: sender, Request: req}
}

// sourceOf returns the source of an entry that was or was not requested.
func sourceOf(requested bool) Source {
	if requested {
		return FromSync
	}
	return FromGossip
}
