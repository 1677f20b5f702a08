package routerclient

import (
	"context"
	"time"
)

// Token is the response to GET /token.
type Token struct {
	Token string `json:"token"`
}

// Token returns the join token of the mesh.
func (c Client) Token(ctx context.Context) (Token, error) {
	return call[Token](ctx, c, "GET", "/token", nil)
}

// Invitation is the request and, with Token set, the response of POST /token.
type Invitation struct {
	Token   string `json:"token,omitempty"`
	Expires string `json:"expires"` // a duration such as "24h"; in the response, the expiry time
	Uses    int    `json:"uses"`    // the usage limit; 0: 1,000, which is the maximum
}

// Invite creates an invitation that only this host accepts.
func (c Client) Invite(ctx context.Context, req Invitation) (Invitation, error) {
	return call[Invitation](ctx, c, "POST", "/token", req)
}

// Rotation is the response to POST /token/rotate.
type Rotation struct {
	Token  string   `json:"token"`
	Number uint32   `json:"number"`         // how often the secret was replaced
	Away   []string `json:"away,omitempty"` // members that do not have it yet
}

// Rotate replaces the mesh secret.
func (c Client) Rotate(ctx context.Context) (Rotation, error) {
	return call[Rotation](ctx, c, "POST", "/token/rotate", nil)
}

// Eviction is the response to POST and DELETE /peer/{id}/evict.
type Eviction struct {
	Peer     string   `json:"peer"`
	Nickname string   `json:"nickname,omitempty"`
	Away     []string `json:"away,omitempty"` // as in Rotation
	Open     []string `json:"open,omitempty"` // those of them whose tunnels are up, also to the evicted host

	// Joined are the remaining members that joined recently, newest first.
	Joined []Join `json:"joined,omitempty"`
}

// Join is a member that joined recently.
type Join struct {
	Peer     string    `json:"peer"`
	Nickname string    `json:"nickname,omitempty"`
	At       time.Time `json:"at,omitzero"` // absent if this host has never seen it
}

// Evict revokes the membership of a host, given by nickname or ID. It keeps its addresses until [Client.RemovePeer].
func (c Client) Evict(ctx context.Context, name string) (Eviction, error) {
	return call[Eviction](ctx, c, "POST", peerPath(name)+"/evict", nil)
}

// UndoEviction readmits a host, on this host only.
func (c Client) UndoEviction(ctx context.Context, name string) (Eviction, error) {
	return call[Eviction](ctx, c, "DELETE", peerPath(name)+"/evict", nil)
}
