package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"weft/dev/simnet"
	"weft/mesh/session"
)

// setRTT gives all links the same round-trip time.
func (w *world) setRTT(rtt time.Duration) { w.net.SetDefault(simnet.Link{Delay: rtt / 2}) }

func TestSlowLink(t *testing.T) {
	for _, rtt := range []time.Duration{600 * time.Millisecond, 2 * time.Second} {
		t.Run(fmt.Sprint(rtt), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				w.setRTT(rtt)
				a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
				a.found()
				b.join(a)
				c.join(a)
				patience := 5*time.Second + 25*rtt
				took := w.within(patience, "three hosts", func() bool { return oneMesh(a, b, c) })
				t.Logf("joined after %v", took)

				for range 120 {
					advance(time.Second)
					if !oneMesh(a, b, c) {
						t.Fatalf("the mesh fell apart\n%s", w.dump())
					}
				}
				if h, _ := a.mesh.State().Host(b.id.ID()); h.RTT != rtt {
					t.Errorf("the RTT is shown as %v", h.RTT)
				}

				// Neither side has a target, and the restarted host has measured nothing yet.
				b.crash()
				w.within(time.Minute+patience, "the failure", func() bool { return a.sees(b) == Failed })
				b.host.Up()
				b.launch()
				w.within(patience, "a redial", func() bool { return oneMesh(a, b, c) })

				if err := a.mesh.ReplaceSecret(t.Context()); err != nil {
					t.Fatal(err)
				}
				w.within(patience, "the new secret", func() bool { return agree(a, b, c) })
				c.stop()
			})
		})
	}
}

// A queue that fills suddenly extends the timeout of the call that first meets it.
func TestTimeoutGrowsDuringACall(t *testing.T) {
	for name, server := range map[string]func(*Options){"quick": func(*Options) {}, "ordinary": withoutQuickCalls} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a, b := w.box("host1"), w.box("host2")
				a.found(server)
				b.join(a)
				w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
				call := func() error {
					ctx, cancel := b.mesh.WithTimeout(t.Context(), 3*time.Second, a.id.ID())
					defer cancel()
					_, err := b.mesh.Call(ctx, a.id.ID(), "say", nil)
					return err
				}

				w.setRTT(2 * time.Second)
				if err := call(); err != nil {
					t.Errorf("on the slow link: %v", err)
				}

				w.setRTT(time.Millisecond)
				w.within(30*time.Second, "a short timeout", func() bool {
					return b.mesh.Timeout(time.Second, a.id.ID()) == time.Second+timeoutTrips*time.Millisecond
				})

				a.crash()
				began := time.Now()
				if err := call(); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > 4*time.Second {
					t.Errorf("the call to a crashed host returned %v after %v, want a timeout after 3 s", err, time.Since(began))
				}
			})
		})
	}
}

// A dial that outlasts a partition says nothing about the path. Counted as an RTT, it would prolong the
// next clone check beyond the timeout of the host that is checked.
func TestRetransmittedSYNDoesNotRaiseTheRTT(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		const rtt = 10 * time.Millisecond
		w.setRTT(rtt)
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		w.net.Cut(a.host, b.host)
		time.AfterFunc(2*time.Second, func() { w.net.Heal(a.host, b.host) })
		conn, _, err := b.mesh.sessions.dialTCP(t.Context(), a.id.ID(), netip.AddrPortFrom(a.addr, DefaultPort))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if got := b.mesh.RTT(a.id.ID()); got != rtt {
			t.Errorf("the RTT is %v, want %v", got, rtt)
		}
	})
}

// A server that gave up during the handshake would look to the client like one with another secret.
func TestHandshakeSurvivesALossOnASlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		const rtt = 2 * time.Second
		w.setRTT(rtt)
		a, b := w.box("host1"), w.box("host2")
		a.found()
		<-a.mesh.Ready()
		conn, err := b.host.Dial(t.Context(), netip.AddrPortFrom(a.addr, DefaultPort))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		// The client sends its proof after one round trip.
		time.AfterFunc(rtt-time.Millisecond, func() { w.net.Cut(a.host, b.host) })
		time.AfterFunc(rtt+time.Millisecond, func() { w.net.Heal(a.host, b.host) })
		dialer := session.Dialer{Identity: b.id, Secret: b.secret, Timeout: time.Minute}
		if _, err := dialer.Client(t.Context(), conn); err != nil {
			t.Error(err)
		}
	})
}

func TestDistantClientCannotHoldAConnection(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		const rtt = 20 * time.Second
		w.setRTT(rtt)
		a, b := w.box("host1"), w.box("host2")
		a.found()
		<-a.mesh.Ready()
		conn, err := b.host.Dial(t.Context(), netip.AddrPortFrom(a.addr, DefaultPort))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		_ = conn.SetDeadline(time.Now().Add(30*time.Second + rtt/2))
		if _, err := io.ReadAll(conn); err != nil {
			t.Errorf("the server has not closed a silent connection within 30 s: %v", err)
		}
	})
}

func TestRTTOfASocket(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs TCP_INFO")
	}
	ln, err := hostNetwork{}.Listen(t.Context(), netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	client, err := hostNetwork{}.Dial(t.Context(), session.AddrPortOf(ln.Addr()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	accepted, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()

	if tcpRTT(accepted) == 0 || tcpRTT(client) == 0 {
		t.Errorf("the kernel reports an RTT of %v to the server and %v to the client", tcpRTT(accepted), tcpRTT(client))
	}
}

func TestCloneIsRefusedOnASlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.setRTT(2 * time.Second)
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(time.Minute, "two hosts", func() bool { return oneMesh(a, b) })

		clone := w.boxAs("clone", b.id, b.secret)
		clone.host.RemoveAddr(b.control())
		b.host.AddAddr(b.control())
		clone.disk = b.disk.copy()
		clone.join(a)
		w.within(30*time.Second, "a refusal", func() bool { return clone.mesh.Targets()[0].Reason == Clone })
	})
}

func TestBootstrapOnASlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.setRTT(2 * time.Second)
		line := []*box{w.box("host1"), w.box("host2"), w.box("host3")}
		for _, b := range line {
			b.named(line)
		}
		w.within(2*time.Minute, "one mesh", func() bool {
			_, same := genesis(line...)
			return same && oneMesh(line...)
		})
	})
}

func TestInvitationOnASlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.setRTT(3 * time.Second)
		a, b := w.box("host1"), w.box("host2")
		a.found(func(o *Options) { o.Token = func() string { return "token" } })
		<-a.mesh.Ready()
		invitation, err := a.mesh.Invite(time.Hour, 1)
		if err != nil {
			t.Fatal(err)
		}
		invitation.Endpoints = []string{a.target()}
		if token, err := Redeem(t.Context(), b.host, b.id, invitation, 4*time.Second); token != "token" {
			t.Errorf("the invitation yields %q, %v", token, err)
		}
	})
}
