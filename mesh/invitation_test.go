package mesh

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/mesh/session"
)

// An invitation admits hosts up to its usage limit, until it expires. It does not contain the mesh secret.
//
//weft:stage long-simulations
func TestInvitationUsageLimitAndExpiry(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.box("host1")
		whole := func(o *Options) {
			o.Token = func() string { return secret.Token{Secret: a.secret, Endpoints: []string{a.target()}}.Encode() }
		}
		a.found(whole)
		invite := func(lasts time.Duration, uses int) secret.Token {
			t.Helper()
			i, err := a.mesh.Invite(lasts, uses)
			if err != nil {
				t.Fatal(err)
			}
			i.Endpoints = []string{a.target()}
			if i, err = secret.ParseToken(i.Encode()); err != nil || !i.Secret.IsZero() || i.Mesh != a.secret.MeshID() {
				t.Fatalf("the invitation parses to mesh %v, %v; want this mesh, without its secret", i.Mesh, err)
			}
			return i
		}
		use := func(b *box, i secret.Token, refusal string) {
			t.Helper()
			text, err := Redeem(t.Context(), b.host, b.id, i, RedeemTimeout)
			if refusal != "" {
				if err == nil || !strings.Contains(err.Error(), refusal) {
					t.Errorf("%s: %v, want %q", b.name, err, refusal)
				}
				return
			}
			if got, e := secret.ParseToken(text); err != nil || e != nil || !got.Secret.Equal(a.secret) {
				t.Errorf("%s: joining returned %v, and parsing the token %v; want the mesh's secret", b.name, err, e)
			}
		}

		advance(time.Second)
		b, c := w.box("host2"), w.box("host3")
		once, day := invite(time.Hour, 1), invite(24*time.Hour, 0)

		use(b, once, "")
		// The same host may retry, because the response may have been lost.
		use(b, once, "")

		// This host has the same private address at another site.
		other := w.boxAs("other", newIdentity(t), secret.New())
		other.found()
		astray, began := once, time.Now()
		astray.Endpoints = []string{"192.168.48.99:6783", other.target(), a.target()}
		use(b, astray, "")
		if took := time.Since(began); took > time.Second {
			t.Errorf("unusable addresses delay the redemption by %v", took)
		}
		use(c, once, "usage limit")

		a.kill()
		a.launch(whole)
		advance(time.Second)
		use(c, once, "usage limit")
		use(c, day, "")

		advance(25 * time.Hour)
		use(c, day, "expired")

		last := invite(time.Hour, 0)
		a.replace()
		use(c, last, "expired")
		use(c, day, "does not know the invitation")

		i := invite(time.Hour, 0)
		a.kill()
		use(c, i, "nothing listens there")
	})
}

// An invitation expires by the wall clock, even if the machine was suspended in the meantime.
func TestInvitationExpiresByWallClock(t *testing.T) {
	s := newShared(Options{Identity: newIdentity(t), Secret: secret.New(), Store: newDisk()})
	invites := invitations{shared: s, members: &members{shared: s}, byID: make(map[session.Invitation]*invitation)}
	made, err := invites.create(time.Now(), time.Hour, 0)
	if err != nil {
		t.Fatal(err)
	}
	if at := invites.byID[session.InvitationOf(made.Invitation)].Expires; at != at.Round(0) {
		t.Errorf("the expiry time has a monotonic clock reading: %v", at)
	}
}

// Only invitations that can still admit a host count towards the limit. The invitee of an exhausted invitation can
// retry.
func TestUsedInvitationsDoNotCount(t *testing.T) {
	s := newShared(Options{Identity: newIdentity(t), Secret: secret.New(), Store: newDisk()})
	invites := invitations{shared: s, members: &members{shared: s}, byID: make(map[session.Invitation]*invitation)}
	now := time.Now()
	guest := newIdentity(t).JoinPublic()
	var last session.Invitation
	for i := range maxUsedUp + maxInvitations + 10 {
		made, err := invites.create(now.Add(time.Duration(i)), time.Hour, 1)
		if err != nil {
			t.Fatalf("create invitation %d: %v", i, err)
		}
		if i < maxUsedUp+10 {
			last = session.InvitationOf(made.Invitation)
			if err := invites.recordUse(last, guest, now); err != nil {
				t.Fatal(err)
			}
		}
	}

	if _, err := invites.create(now, time.Hour, 1); err == nil || len(invites.byID) != maxUsedUp+maxInvitations {
		t.Errorf("%d invitations are kept, and one more gives %v", len(invites.byID), err)
	}
	if err := invites.recordUse(last, guest, now); err != nil {
		t.Errorf("the same guest cannot retry its invitation: %v", err)
	}
}

// A member does not consume a use of an invitation, and an evicted host cannot redeem one. An invitation becomes
// invalid when its secret loses to a concurrent secret with the same number.
func TestInvitationsAndKeyring(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		a := bs[0]
		a.replace(bs[2])
		use := func(i secret.Token, b *box) error {
			i.Endpoints = []string{a.target()}
			_, err := Redeem(t.Context(), b.host, b.id, i, RedeemTimeout)
			return err
		}

		once, _ := a.mesh.Invite(time.Hour, 1)
		guest := w.box("guest")
		if evicted, member, first := use(once, bs[2]), use(once, bs[1]), use(once, guest); evicted == nil || member != nil || first != nil {
			t.Errorf("evicted host: %v; member: %v; invitee: %v", evicted, member, first)
		}

		a.mesh.mu.Lock()
		a.mesh.members.keyring.Current = secret.New()
		a.mesh.mu.Unlock()
		if use(once, guest) == nil {
			t.Error("the invitation outlives its secret")
		}
	})
}

// A mesh whose secret was never rotated has an empty keyring, so that does not tell it from the host's next mesh.
func TestInvitationEndsWithItsMesh(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, guest := w.box("host1"), w.box("guest")
		withToken := func(o *Options) { o.Token = secret.Token{Secret: a.secret}.Encode }
		a.found(withToken)
		invitation, err := a.mesh.Invite(time.Hour, 0)
		if err != nil {
			t.Fatal(err)
		}
		invitation.Endpoints = []string{a.target()}

		a.stop()
		if err := ClearMembership(a.disk); err != nil {
			t.Fatal(err)
		}
		a.found(withToken)
		advance(time.Second)

		_, err = Redeem(t.Context(), guest.host, guest.id, invitation, RedeemTimeout)
		if err == nil || !strings.Contains(err.Error(), "does not know the invitation") {
			t.Errorf("redeeming the old mesh's invitation returned %v, want it unknown", err)
		}
	})
}

// newInviter returns a host that has founded a mesh, and an invitation to it.
func newInviter(t *testing.T, w *world) (*box, secret.Token) {
	a := w.box("host1")
	a.found(func(o *Options) { o.Token = secret.Token{Secret: a.secret}.Encode })
	advance(time.Second)

	invitation, err := a.mesh.Invite(time.Hour, 1)
	if err != nil {
		t.Fatal(err)
	}
	return a, invitation
}

// An invitee closes its other connections as soon as one has brought the token.
func TestInviteeThatHangsUpIsNotRefused(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, invitation := newInviter(t, w)
		invitations := a.mesh.invitations

		client, server := net.Pipe()
		defer server.Close()
		guest := newIdentity(t)
		go session.Dialer{Identity: guest, Secret: invitation.Invitation}.Guest(t.Context(), client)
		s, err := session.Responder{Identity: a.id, Secret: a.secret, Invited: invitations.keyOf}.Accept(t.Context(), server)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()

		client.Close()
		if err := invitations.serve(s, session.InvitationOf(invitation.Invitation)); err != nil {
			t.Errorf("a valid invitation is reported as refused: %v", err)
		}
	})
}

// fixedAnswer is a network on which every name has the same addresses.
type fixedAnswer struct {
	SocketFactory
	addrs []netip.Addr
}

func (f fixedAnswer) Resolve(context.Context, string) ([]netip.Addr, error) { return f.addrs, nil }

func TestInvitationTriesEveryAddressOfName(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, invitation := newInviter(t, w)
		b, silent := w.box("host2"), w.box("host3")
		w.cut([]*box{b}, []*box{silent})

		invitation.Endpoints = []string{"hub.example"}
		network := fixedAnswer{b.host, []netip.Addr{silent.addr, a.addr}}
		if _, err := Redeem(t.Context(), network, b.id, invitation, RedeemTimeout); err != nil {
			t.Errorf("the first address drops packets, and the second is not used: %v", err)
		}
	})
}
