package membership

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// UseInvitation serves a launch whose Options.Token is an invitation, which does not contain the mesh's secret. It
// redeems the invitation at the inviting host, and returns the mesh's token to launch with. It tries the hosts that the
// operator has named as well as the invitation's own addresses. Any other token is returned as it is.
func UseInvitation(ctx context.Context, opts Options) (string, error) {
	invitation, err := secret.ParseToken(strings.TrimSpace(opts.Token))
	if err != nil || invitation.Invitation.IsZero() {
		return opts.Token, nil // Resolve reports a token that cannot be parsed
	}
	invitation.Endpoints = uniqueTargets(append(withPort(opts.Named, opts.Port), invitation.Endpoints...))

	// A host that already has a secret never changes meshes by an invitation. It may only fetch the newest secret of
	// its own mesh, in case that was replaced. If the invitation is refused, as when an expired one is still in the
	// launch command, the host starts with the stored secret.
	storedSecret, err := readToken(opts.StateDir)
	if err != nil {
		return opts.Token, err
	}
	if !storedSecret.IsZero() {
		if storedSecret.MeshID() != invitation.Mesh {
			return opts.Token, otherMeshError(storedSecret.MeshID(), invitation.Mesh)
		}
		return refreshToken(ctx, opts, invitation)
	}

	// Redeeming needs an identity, but the host's permanent one is created only when it joins. So create a temporary
	// one in the run directory. It lasts until the next boot, so retries of a failed launch count as a single use.
	id, _, err := peer.LoadIdentity(opts.RunDir)
	if err != nil {
		return opts.Token, err
	}
	if opts.Token, err = mesh.Redeem(ctx, nil, id, invitation, mesh.RedeemTimeout); err != nil {
		return opts.Token, &api.Error{
			Err:        err,
			HintText:   invitationTip(invitation.Endpoints, err),
			HTTPStatus: http.StatusConflict,
		}
	}
	return opts.Token, nil
}

// withPort adds the port to the hosts that have none. A port of 0 adds nothing.
func withPort(hosts []string, port int) (out []string) {
	for _, h := range hosts {
		if _, _, err := net.SplitHostPort(h); err != nil && port != 0 {
			h = net.JoinHostPort(strings.Trim(h, "[]"), strconv.Itoa(port))
		}
		out = append(out, h)
	}
	return out
}

// invitationTip returns the hint for an invitation that could not be redeemed at any of the endpoints.
func invitationTip(endpoints []string, err error) string {
	const tip = "an invitation is valid only at the host that created it, which must be running; "
	mayBePublic := func(endpoint string) bool {
		at, err := netip.ParseAddrPort(endpoint)
		return err != nil || !prefixes.IsPrivate(at.Addr())
	}

	const useToken = "`weft token` there prints a token that any host accepts"
	const addPublic = report.OpenPublicPort + ", and repeat this launch with its PUBLIC-ADDRESS as a further argument"

	// A public address can help only if the host did not answer.
	_, answered := errors.AsType[*mesh.CallError](err)
	switch {
	case answered || len(endpoints) == 0:
		return tip + useToken
	case slices.ContainsFunc(endpoints, mayBePublic):
		return tip + useToken + "; " + addPublic
	}
	return tip + report.PrivateAddresses + ", so " + addPublic
}

// refreshTimeout is how long an invitation may delay the launch of a host that already has a secret.
const refreshTimeout = 3 * time.Second

// refreshToken redeems an invitation for a host whose stored secret may have been replaced. It uses the
// host's own identity, so that the inviting host recognises a member and counts no use.
func refreshToken(ctx context.Context, opts Options, token secret.Token) (string, error) {
	id, _, err := peer.LoadIdentity(opts.StateDir)
	if err != nil {
		return opts.Token, err
	}
	if opts.Token, err = mesh.Redeem(ctx, nil, id, token, refreshTimeout); err != nil {
		cmp.Or(opts.Log, slog.Default()).Info("the invitation was not accepted; starting with the stored secret",
			"err", err)
	}
	return opts.Token, nil
}

func otherMeshError(here, given secret.MeshID) error {
	return api.Conflict("launch without the secret to stay, or `weft reset` first to move to the other mesh; "+
		"on a copy of another host's disk, run `weft reset --force --no-start` instead",
		"this host belongs to mesh %v, but the given secret is for mesh %v", here, given)
}
