package webui

import (
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"weft/api/report"
)

// After each patch, a page has the same data as a freshly loaded one.
func TestMergePatch(t *testing.T) {
	changed := func(change func(*report.Report)) report.Report {
		r := generated(5, 10, 0)
		change(&r)
		return r
	}
	shown := viewModelOf(generated(5, 10, 0))
	page := merged(nil, asJSON(t, shown))

	for _, r := range []report.Report{
		generated(5, 10, 0),
		generated(5, 10, 7),
		changed(func(r *report.Report) { r.Router.Connections[2].Retry = time.Unix(1, 0) }),
		changed(func(r *report.Report) { r.Router.Connections[2].Tried = []string{"192.0.2.1:6783"} }),
		changed(func(r *report.Report) { r.Router.Connections, r.Router.Notices = r.Router.Connections[1:], nil }),
		changed(func(r *report.Report) { r.Router.Peers = r.Router.Peers[:3] }),
		changed(func(r *report.Report) { r.DNS.Entries[1].Unhealthy = true }),
		changed(func(r *report.Report) { r.DNS, r.IPAM = nil, nil }),
		{},
		generated(5, 10, 0),
	} {
		next := viewModelOf(r)
		if patch := mergePatch(reflect.ValueOf(shown), reflect.ValueOf(next)); patch != nil {
			page = merged(page, asJSON(t, patch))
		}
		if diff := cmp.Diff(merged(nil, asJSON(t, next)), page); diff != "" {
			t.Errorf("the page lacks (-) or has wrongly (+):\n%s", diff)
		}
		shown = next
	}

	if patch := mergePatch(reflect.ValueOf(shown), reflect.ValueOf(shown)); patch != nil {
		t.Errorf("no change makes the patch %v", patch)
	}
}

func viewOf(current func() report.Report) func() viewModel {
	return func() viewModel { return viewModelOf(current()) }
}

func asJSON(t *testing.T, v any) (out any) {
	t.Helper()
	b, err := json.Marshal(v)
	if err == nil {
		err = json.Unmarshal(b, &out)
	}
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// merged implements MergePatch of RFC 7396 as the page does.
func merged(target, patch any) any {
	p, ok := patch.(map[string]any)
	if !ok {
		return patch
	}

	t, _ := target.(map[string]any)
	out := map[string]any{}
	maps.Copy(out, t)
	for k, v := range p {
		if v == nil {
			delete(out, k)
		} else {
			out[k] = merged(out[k], v)
		}
	}
	return out
}

func TestPathKind(t *testing.T) {
	up := func(path string) *report.Connection { return &report.Connection{State: "established", Path: path} }
	for _, tt := range []struct {
		peer report.Peer
		link *report.Connection
		want string
	}{
		{report.Peer{Self: true, State: "alive"}, nil, "self"},
		{report.Peer{State: "alive"}, up("direct"), "direct"},
		{report.Peer{State: "alive"}, up("relay"), "relay"},
		{report.Peer{State: "alive"}, up("tcp"), "tcp"},
		{report.Peer{State: "alive"}, nil, "none"},
		{report.Peer{State: "alive"}, &report.Connection{State: "connecting", Path: "direct"}, "none"},
		{report.Peer{State: "failed"}, &report.Connection{State: "failed", Path: "direct"}, "none"},
		{report.Peer{State: "left"}, &report.Connection{State: "failed", Path: "direct"}, "stopped"},
		{report.Peer{State: "evicted"}, nil, "evicted"},
	} {
		if got := pathKind(report.Router{}, tt.peer, tt.link); got != tt.want {
			t.Errorf("%+v, %+v: %s, want %s", tt.peer, tt.link, got, tt.want)
		}
	}
}

// Each second's event contains only that second's changes, and the router is no longer queried once the page is closed.
func TestWatchSendsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		now := func() report.Report {
			asked++
			r := report.Report{Version: "1", Router: report.Router{ID: "a", Peers: []report.Peer{{ID: "a", Self: true}, {ID: "b", State: "alive"}}}}
			r.Router.Connections = []report.Connection{{Peer: "b", State: "established", Path: "direct", RxBytes: int64(min(asked, 3))}}
			return r
		}

		var got []string
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		err := watchViewModel(viewOf(now))(ctx, func(v any) error {
			time.Sleep(10 * time.Second) // a slow reader
			b, err := json.Marshal(v)
			got = append(got, string(b))
			if len(got) == 4 {
				cancel()
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
		change := func(n string) string { return `{"Hosts":{"b":{"Link":{"RxBytes":` + n + `}}}}` }
		if diff := cmp.Diff([]string{change("2"), change("3"), "{}"}, got[1:]); diff != "" {
			t.Errorf("events after the first (-want +got):\n%s", diff)
		}
		if took := time.Since(began); took != 43*time.Second {
			t.Errorf("4 events took %v, of which the reader took 40 s", took)
		}

		time.Sleep(time.Minute)
		if asked != 4 {
			t.Errorf("the router was asked %d times for 4 events", asked)
		}
	})
}
