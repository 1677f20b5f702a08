package tunnel

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"weft/mesh"
	"weft/mesh/wire"
	"weft/peer"
)

// named returns a host whose record advertises a key, with or without a proof.
func named(id, key byte, proven bool) mesh.Host {
	h := mesh.Host{ID: peer.ID{id}, Record: mesh.Record{WireGuard: peer.Key{key}}}
	if proven {
		h.Record.Ext = []wire.TLV{{Type: 4, Value: make([]byte, 64)}}
	}
	return h
}

func TestKeyOwners(t *testing.T) {
	for _, tt := range []struct {
		name     string
		hosts    []mesh.Host
		holder   byte // of key 7
		owner    byte // of key 7; 0 means none
		disputes string
	}{
		{"one each", []mesh.Host{named(2, 7, true), named(3, 8, false)}, 0, 2, ""},
		{"a made-up host with a lower ID", []mesh.Host{named(2, 7, false), named(3, 7, true)}, 0, 3, "2 not 3 proven"},
		{"and it is there first", []mesh.Host{named(2, 7, false), named(3, 7, true)}, 2, 3, "2 not 3 proven"},
		{"of two earlier builds the one that is there", []mesh.Host{named(2, 7, false), named(3, 7, false)}, 3, 3, "2 not 3"},
		{"the lower one, if it is there", []mesh.Host{named(2, 7, false), named(3, 7, false)}, 2, 2, "3 not 2"},
		{"the lower one, if neither is", []mesh.Host{named(3, 7, false), named(2, 7, false)}, 0, 2, "3 not 2"},
		{"neither, though another was", []mesh.Host{named(3, 7, false), named(2, 7, false)}, 5, 2, "3 not 2"},
		{"a key that runs twice", []mesh.Host{named(2, 7, true), named(3, 7, true)}, 3, 3, "2 not 3 proven"},
		{"many", []mesh.Host{named(5, 7, false), named(4, 7, false), named(3, 7, true), named(2, 7, false)}, 4, 3, "2 not 3 proven, 4 not 3 proven, 5 not 3 proven"},
		{"this host's own key", []mesh.Host{named(2, 9, true), named(3, 7, true)}, 0, 3, "2 not 1 proven"},
	} {
		for range 2 {
			owners, ds := KeyOwners(tt.hosts, peer.ID{1}, peer.Key{9}, func(k peer.Key, id peer.ID) bool {
				return k == peer.Key{7} && id == peer.ID{tt.holder}
			})
			var got []string
			for _, d := range ds {
				s := fmt.Sprintf("%d not %d", d.Host[0], d.Owner[0])
				if d.Proven {
					s += " proven"
				}
				got = append(got, s)
			}
			if owners[peer.Key{7}] != (peer.ID{tt.owner}) || owners[peer.Key{9}] != (peer.ID{1}) || strings.Join(got, ", ") != tt.disputes {
				t.Errorf("%s: key 7 is %v's, disputes %q, want %v, %q", tt.name, owners[peer.Key{7}], got, tt.owner, tt.disputes)
			}
			slices.Reverse(tt.hosts)
		}
	}
}

// Fake hosts cannot flood the status with notices.
func TestDisputeNoticesAreLimited(t *testing.T) {
	var ds []KeyConflict
	for i := range byte(100) {
		ds = append(ds, KeyConflict{Host: peer.ID{i}, Owner: peer.ID{200}})
	}
	got := DisputeNotices(ds)
	if len(got) != maxDisputes+1 || !strings.Contains(got[0].Message, "neither proves") ||
		got[maxDisputes].Message != "96 more hosts name WireGuard keys of others: they get no tunnel" {
		t.Errorf("DisputeNotices = %q, want %d notices and a summary of the other 96", got, maxDisputes)
	}
	if got := DisputeNotices(nil); got != nil {
		t.Errorf("DisputeNotices(nil) = %q, want nil", got)
	}
}
