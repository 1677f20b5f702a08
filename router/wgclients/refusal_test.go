package wgclients

import (
	"errors"
	"testing"

	"weft/api/routerclient"
	"weft/host"
)

// An addition is undone. A removal stays stored, and the caller learns that the firewall does not have it yet.
func TestChangesWhileRulesAreRefused(t *testing.T) {
	m := newModel(t)
	m.add(t, "laptop")
	m.opts.Refusal = func() host.Refusal { return host.Refusal{Cause: errors.New("no memory"), Stale: true} }

	guest := routerclient.ClientRequest{Name: "guest", PublicKey: keyOf("guest").String()}
	if _, err := m.Add(t.Context(), guest); !errors.Is(err, host.ErrRefused) {
		t.Errorf("Add returned %v, want ErrRefused", err)
	}
	m.holds(t, "laptop", ".dns laptop")

	if _, err := m.Remove(t.Context(), "laptop"); !errors.Is(err, host.ErrRefused) {
		t.Errorf("Remove returned %v, want ErrRefused", err)
	}
	m.holds(t, "", "")
}
