package names

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

func TestGracePeriod(t *testing.T) {
	const id = "aaaaaaaaaaaa"
	name := payload.NameKey{Name: "db.weft.local.", Container: id, Addr: netip.MustParseAddr("10.32.0.2")}
	states := map[string][]payload.NameKey{
		"healthy":   {name},
		"unhealthy": {name, payload.Unhealthy(id)},
		"exited":    nil,
	}

	// A story has the states that another host announces for a container, and the pauses between them.
	for story, want := range map[string]bool{
		"unhealthy 59s":                                 true,
		"unhealthy 61s":                                 false,
		"healthy unhealthy 14s":                         true,
		"healthy unhealthy 16s":                         false,
		"unhealthy 5s healthy":                          false,
		"unhealthy 5s healthy 1s unhealthy 16s":         false,
		"healthy unhealthy 10s exited 1s unhealthy 59s": true,
		"unhealthy 30s healthy 1m exited unhealthy 59s": true,
		"unhealthy 40s exited 1s unhealthy 40s":         false,
		"unhealthy 40s exited 1h unhealthy 40s":         true,
	} {
		synctest.Test(t, func(t *testing.T) {
			z, author, h := newTestZone("weft.local.", gateway, true), peer.ID{9}, newZoneHost()
			edit := z.table.Load().Edit()
			var announced []payload.NameKey
			for step := range strings.FieldsSeq(story) {
				if pause, err := time.ParseDuration(step); err == nil {
					time.Sleep(pause)
					continue
				}

				for _, d := range draftsBetween(t, announced, states[step]) {
					op, k, _ := payload.ParseName(d.Payload)
					z.applyRecordLocked(edit, author, h, k, op == payload.Set)
				}
				announced = states[step]
			}

			if got := h.describe(name, author).InGrace; got != want {
				t.Errorf("%s: in its grace period: %t, want %t", story, got, want)
			}
		})
	}
}

// draftsBetween returns the entries by which a host replaces its records.
func draftsBetween(t *testing.T, before, after []payload.NameKey) []oplog.Draft {
	t.Helper()
	without := func(all, omitted []payload.NameKey) []payload.NameKey {
		return slices.DeleteFunc(slices.Clone(all), func(k payload.NameKey) bool { return slices.Contains(omitted, k) })
	}
	drafts, err := nameDrafts(without(before, after), without(after, before))
	if err != nil {
		t.Fatal(err)
	}
	return drafts
}
