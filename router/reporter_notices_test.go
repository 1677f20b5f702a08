package router

import (
	"encoding/binary"
	"strings"
	"testing"
	"time"

	"weft/api/report"
	"weft/mesh"
	"weft/mesh/wire"
	"weft/peer"
)

func TestOverloadNotices(t *testing.T) {
	if got := overloadNotices(30*time.Millisecond, 2*time.Second); got != nil {
		t.Errorf("a short backoff is reported: %v", got)
	}
	got := overloadNotices(60*time.Millisecond, 5*time.Second)
	if len(got) != 1 {
		t.Fatalf("overloadNotices = %+v, want one", got)
	}
	if got[0].Code != report.NoticeOverloaded {
		t.Errorf("Code = %v, want %v", got[0].Code, report.NoticeOverloaded)
	}
	if want := "60ms for a CPU"; !strings.Contains(got[0].Message, want) {
		t.Errorf("Message = %q, want it to contain %q", got[0].Message, want)
	}
	if want := "5s later"; !strings.Contains(got[0].Message, want) {
		t.Errorf("Message = %q, want it to contain %q", got[0].Message, want)
	}
}

// Doctor reports a one-way path instead of the router that seems to be down, but only for the same host.
func TestRouterDownFollowsFromOneWayPath(t *testing.T) {
	silent, other := peer.ID{1}, peer.ID{2}
	got := routerDownNotices(&mesh.State{Hosts: []mesh.Host{{ID: silent, RouterDown: true}, {ID: other}}})
	if len(got) != 1 {
		t.Fatalf("routerDownNotices = %+v, want one", got)
	}
	for id, want := range map[peer.ID]bool{silent: true, other: false} {
		if report.IsSymptom(got[0], report.OneWayPath(id.String())) != want {
			t.Errorf("a one-way path to %v explains the notice: %t, want %t", id, !want, want)
		}
	}
}

func TestOldReleaseNotices(t *testing.T) {
	// The features that a release advertises whatever its settings are.
	const (
		release12 mesh.Features = 0x1f63
		release16 mesh.Features = 0x3f63
	)
	for _, tt := range []struct {
		name       string
		features   mesh.Features
		liveness   mesh.Liveness
		wantNotice bool
	}{
		{"0.1.0", 0, mesh.Alive, true},
		{"0.12.0", release12, mesh.Alive, true},
		{"0.12.0, but down", release12, mesh.Failed, false},
		{"0.12.0, but evicted", release12, mesh.Evicted, false},
		{"0.16.0", release16, mesh.Alive, false},
		{"a later release", release16 | 1<<40, mesh.Alive, false},
	} {
		h := mesh.Host{ID: peer.ID{1}, Liveness: tt.liveness, Record: mesh.Record{Nickname: "host2"}}
		if tt.features != 0 {
			const extFeatures = 16
			value := binary.LittleEndian.AppendUint64(nil, uint64(tt.features))
			h.Record.Ext = []wire.TLV{{Type: extFeatures, Value: value}}
		}

		got := oldReleaseNotices(&mesh.State{Hosts: []mesh.Host{h}})
		named := len(got) == 1 && got[0].Code == report.NoticeOldRelease && strings.Contains(got[0].Message, "host2")
		if (tt.wantNotice && !named) || (!tt.wantNotice && len(got) > 0) {
			t.Errorf("%s: notices = %v, want one that names the host: %t", tt.name, got, tt.wantNotice)
		}
	}
}
