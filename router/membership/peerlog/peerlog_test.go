package peerlog

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"weft/peer"
)

func TestNicknames(t *testing.T) {
	a, b, unknown := peer.ID{1}, peer.ID{2}, peer.ID{3}
	names := map[peer.ID]string{a: "alpha", b: "beta"}
	for want, attrs := range map[string][]any{
		fmt.Sprintf("peer=%v nickname=alpha relay=%v relay_nickname=beta", a, b): {"peer", a, "relay", b.String()},
		fmt.Sprintf("peer=%v nickname=renamed", a):                               {"peer", a, "nickname", "renamed"},
		fmt.Sprintf("peer=%v", unknown):                                          {"peer", unknown},
		"peer=host1:6783":                                                        {"peer", "host1:6783"},
	} {
		var got strings.Builder
		log := New(slog.New(slog.NewTextHandler(&got, nil)), func(id peer.ID) string { return names[id] })
		log.With("part", "mesh").Info("x", attrs...)
		if !strings.HasSuffix(got.String(), " part=mesh "+want+"\n") {
			t.Errorf("got %swant %s", &got, want)
		}
	}
}
