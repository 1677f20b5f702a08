package router

import (
	"strings"
	"testing"

	"weft/peer"
)

// Older releases recognize a method that a host lacks by the text "unknown call".
func TestRPCDispatch(t *testing.T) {
	r := newRouter(t)
	for method, known := range map[string]bool{
		"doctor.examine": true,
		"page.links":     true,
		"space.ask":      true,
		"space.new":      false,
		"space.*":        false,
		"doctor.new":     false,
		"":               false,
	} {
		_, err := r.wiring.handleRPC(t.Context(), peer.ID{}, method, []byte("{}"))
		if unknown := err != nil && strings.HasPrefix(err.Error(), "unknown call"); unknown == known {
			t.Errorf("handleRPC(%q) returned %v, want known: %v", method, err, known)
		}
	}
}
