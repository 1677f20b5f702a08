package router

import (
	"errors"
	"testing"

	"weft/mesh"
	"weft/router/payload"
)

// A container's start reads the mesh again only if the ownership of addresses has changed.
func TestObserveLocal(t *testing.T) {
	r := newRouter(t)
	r.reconciler.observe()
	appendEntry := func(kind mesh.Kind, body []byte, err error) {
		t.Helper()
		if _, appendErr := r.mesh.Append(mesh.Draft{Kind: kind, Payload: body}); errors.Join(err, appendErr) != nil {
			t.Fatal(errors.Join(err, appendErr))
		}
	}

	appendEntry(mesh.KindClaim, payload.EncodeClaim(payload.Set, pfx("172.30.5.2/24")), nil)
	claimed := r.reconciler.observeLocal()
	if len(claimed.Folded.Claims) != 1 {
		t.Errorf("the view has the claims %v, want the new one", claimed.Folded.Claims)
	}

	body, err := payload.EncodeDualStack(payload.Set, payload.DualStack{Prefix: pfx("10.32.1.0/24")})
	appendEntry(mesh.KindIPv6, body, err)
	if r.reconciler.observeLocal().State != claimed.State {
		t.Error("observeLocal has read the mesh again, although no address has a new owner")
	}
	if r.reconciler.observe().State != r.mesh.State() {
		t.Error("observe has not read the newest state")
	}
}
