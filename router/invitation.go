package router

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"weft/api"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// UseInvitation redeems an invitation in Options.Token, and replaces it with the token that the inviting host
// returns. If that fails, a host that already has the mesh's secret starts with the stored one, because its launch
// command may still contain an expired invitation.
func UseInvitation(ctx context.Context, o Options) (Options, error) {
	t, err := secret.ParseToken(strings.TrimSpace(o.Token))
	if err != nil || t.Invitation.IsZero() {
		return o, nil // New reports the error
	}
	stored, err := readToken(o.StateDir)
	if err != nil {
		return o, err
	}
	if !stored.IsZero() {
		if stored.MeshID() != t.Mesh {
			return o, otherMesh(stored.MeshID(), t.Mesh)
		}
		return refreshToken(ctx, o, t)
	}
	// The host's permanent identity is created when it joins. This temporary one lasts until the next boot, so that
	// retrying a failed launch counts as a single use.
	id, _, err := peer.LoadIdentity(o.RunDir)
	if err != nil {
		return o, err
	}
	if o.Token, err = mesh.Redeem(ctx, nil, id, t); err != nil {
		return o, &api.Error{
			Err:  err,
			Code: 409,
			Tip: "an invitation is valid only at the host that created it, which must be running; " +
				"`weft token` there prints a token that any host accepts",
		}
	}
	return o, nil
}

// refreshFor is how long an invitation may delay the launch of a host that already has a secret.
const refreshFor = 3 * time.Second

// refreshToken redeems an invitation for a host whose stored secret may have been replaced. It uses the
// host's own identity, so that the inviting host recognises a member and counts no use.
func refreshToken(ctx context.Context, o Options, t secret.Token) (Options, error) {
	id, _, err := peer.LoadIdentity(o.StateDir)
	if err != nil {
		return o, err
	}
	if o.Token, err = mesh.RedeemWithin(ctx, nil, id, t, refreshFor); err != nil {
		cmp.Or(o.Log, slog.Default()).Info("the invitation was not accepted; starting with the stored secret",
			"err", err)
	}
	return o, nil
}

func otherMesh(here, given secret.MeshID) error {
	return &api.Error{
		Msg:  fmt.Sprintf("this host belongs to mesh %v, but the given secret is for mesh %v", here, given),
		Tip:  "launch without the secret to stay, or `weft reset` first to move to the other mesh",
		Code: 409,
	}
}
