package mesh

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
)

// The launch fails, and says how to find the other process.
func TestTakenPortFailsTheStart(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		for _, port := range []string{"join", "gossip TCP", "gossip UDP"} {
			b := w.box(port)
			opts := idleOptions(t)
			opts.Identity, opts.Secret, opts.Network = b.id, b.secret, b.host
			m := mustNew(t, opts)
			at := netip.AddrPortFrom(b.control(), uint16(m.opts.GossipPort))

			var taken io.Closer
			var err error
			switch port {
			case "join":
				taken, err = b.host.Listen(t.Context(), netip.AddrPortFrom(netip.IPv6Unspecified(), DefaultPort))
			case "gossip TCP":
				taken, err = b.host.Listen(t.Context(), at)
			default:
				taken, err = b.host.ListenPacket(t.Context(), at)
			}
			if err != nil {
				t.Fatal(err)
			}

			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err = m.Run(ctx)
			cancel()
			_ = taken.Close()
			portErr, ok := errors.AsType[*portTakenError](err)
			if !ok || !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(portErr.Hint(), "ss -lntup") {
				t.Errorf("with the %s port taken: %v", port, err)
			}
		}
	})
}

func TestFailingDiskFailsTheStart(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		b := w.box("host1")
		opts := idleOptions(t)
		opts.Store, opts.Network = b.disk, b.host
		m := mustNew(t, opts)
		b.disk.refuse(errDisk)
		if err := m.Run(t.Context()); !errors.Is(err, errDisk) {
			t.Errorf("Run: %v, want the disk's error", err)
		}
	})
}

func TestRedeemReportsWhyItFailed(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		guest, closed, mute := w.box("guest"), w.box("closed"), w.box("mute")
		mute.listen()
		for name, endpoints := range map[string][]string{
			"no endpoint":        nil,
			"malformed endpoint": {"host:port"},
			"unknown name":       {"nowhere.invalid"},
			"closed port":        {closed.target()},
			"no answer":          {mute.target()},
		} {
			token := secret.Token{Invitation: secret.New(), Endpoints: endpoints}
			text, err := Redeem(t.Context(), guest.host, guest.id, token, RedeemTimeout)
			if err == nil || !strings.Contains(err.Error(), strings.Join(endpoints, "")) {
				t.Errorf("%s: %q, %v; want an error that names the endpoint", name, text, err)
			}
		}
	})
}

// brokenTunnel is a Tunnel that cannot be created.
type brokenTunnel struct{ fixedTunnel }

func (brokenTunnel) Connect(context.Context, Record, netip.AddrPort, bool) error {
	return errors.New("no device")
}

func TestJoinReportsATunnelThatFails(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		w.joinsOnly = true
		a.found(func(o *Options) { o.Tunnel, o.Discovery = brokenTunnel{}, false })
		b.join(a)
		w.within(10*time.Second, "the reason", func() bool {
			return strings.Contains(fmt.Sprintf("%+v", b.mesh.Targets()), "no device")
		})
	})
}

func TestRequestsBetweenTwoHosts(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, stranger := w.box("host1"), w.box("host2"), w.box("stranger")
		a.found(func(o *Options) {
			o.Handle = func(context.Context, peer.ID, string, []byte) ([]byte, error) { return make([]byte, maxBody+1), nil }
		})
		b.launch(func(o *Options) { o.Targets, o.Ephemeral = []string{a.target()}, 1500*time.Millisecond })
		w.within(time.Minute, "one mesh", func() bool { return oneMesh(a, b) })
		ctx, at := t.Context(), netip.MustParseAddrPort(b.target())

		h, _ := a.mesh.State().Host(b.id.ID())
		own, _ := a.mesh.State().Host(a.id.ID())
		if h.Record.Ephemeral() != 2*time.Second || own.Record.Ephemeral() != 0 {
			t.Errorf("the hosts expire after %v and %v, want 2s and never", h.Record.Ephemeral(), own.Record.Ephemeral())
		}
		if got := h.Record.JoinAddrs(); !slices.Equal(got, []netip.AddrPort{at}) {
			t.Errorf("join addresses = %v, want %v", got, at)
		}
		if got := a.mesh.State().Peers(); !slices.Equal(got, []peer.ID{h.ID}) {
			t.Errorf("peers = %v, want %v", got, h.ID)
		}

		if _, err := b.mesh.Call(ctx, own.ID, "big", nil); err == nil || !strings.Contains(err.Error(), "too large") {
			t.Errorf("an oversized reply: %v", err)
		}
		if err := errors.Join(a.mesh.VerifyEndpoint(ctx, h.ID, at), a.mesh.Sync(ctx, h.ID)); err != nil {
			t.Error(err)
		}
		for name, err := range map[string]error{
			"an unknown host":         a.mesh.VerifyEndpoint(ctx, stranger.id.ID(), at),
			"a closed port":           a.mesh.VerifyEndpoint(ctx, h.ID, netip.MustParseAddrPort(stranger.target())),
			"another host's endpoint": a.mesh.VerifyEndpoint(ctx, h.ID, netip.MustParseAddrPort(a.target())),
		} {
			if err == nil {
				t.Errorf("%s was verified", name)
			}
		}

		a.knows(stranger)
		if got := a.mesh.Stats(); got.Authors != 3 || got.Entries < 4 || got.LogBytes == 0 {
			t.Errorf("stats = %+v, want 3 hosts, and the entries of two", got)
		}

		a.crash()
		if b.mesh.Sync(ctx, own.ID) == nil {
			t.Error("a dead host has synced")
		}
	})
}

func TestUnconfirmedStopIsReported(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		hosts := w.meshOf(2)
		hosts[1].crash()
		if err := hosts[0].mesh.AnnounceStop(t.Context()); err == nil {
			t.Error("no host has confirmed the stop, yet there is no error")
		}
	})
}

func TestMalformedHellosAreRefused(t *testing.T) {
	valid, err := hello{Proto: 1}.encode()
	if err != nil {
		t.Fatal(err)
	}
	head := valid[:len(valid)-4] // without the two lengths
	oversized := append(binary.BigEndian.AppendUint16(nil, maxRecord+1), make([]byte, maxRecord+1)...)
	for name, b := range map[string][]byte{
		"later version":     slices.Concat([]byte{99}, valid[1:]),
		"truncated":         valid[:len(valid)-1],
		"half an extension": append(slices.Clone(valid), 1),
		"oversized":         slices.Concat(valid, make([]byte, maxHello)),
		"oversized record":  slices.Concat(head, oversized, []byte{0, 0}),
		"oversized genesis": slices.Concat(head, []byte{0, 0}, oversized),
	} {
		if _, err := parseHello(b); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}

	if _, err := (hello{Ext: slices.Repeat([]wire.TLV{{Value: make([]byte, 255)}}, 9)}).encode(); err == nil {
		t.Error("a hello was encoded that its receiver would refuse")
	}
}
