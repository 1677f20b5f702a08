package mesh

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh/secret"
	"weft/peer"
)

// fixedTunnel is a Tunnel that has last received a packet from each host a fixed time ago.
type fixedTunnel struct{ silence time.Duration }

func (fixedTunnel) Connect(context.Context, Record, netip.AddrPort, bool) error { return nil }
func (f fixedTunnel) LastReceive(peer.ID) (time.Duration, bool)                 { return f.silence, f.silence > 0 }

// The cases are those in the comment of judgeHosts.
func TestLivenessOfHosts(t *testing.T) {
	noRace(t)
	const long = time.Hour
	for _, tc := range []struct {
		name             string
		was              Liveness
		since            time.Duration // how long it has been that
		evicted, stopped bool
		inGossip         bool
		silence, pinged  time.Duration // since its last packet, and since the last round of pings

		want    Liveness
		effects string
	}{
		{name: "evicted", was: Alive, evicted: true, inGossip: true, want: Evicted, effects: "OnChange OnEvict dial"},
		{name: "stopped", was: Alive, stopped: true, inGossip: true, want: Stopped, effects: "OnChange dial"},
		{name: "enters gossip", was: Unseen, inGossip: true, want: Alive, effects: "OnChange"},
		{name: "stays in gossip", was: Alive, inGossip: true, want: Alive},
		{name: "not seen yet", was: Unseen, want: Unseen},
		{name: "only its tunnel answers", was: Alive, since: long, silence: time.Second, pinged: long, want: Alive, effects: "dial ping absent"},
		{name: "its tunnel answers again", was: Failed, since: long, silence: time.Second, pinged: long, want: Alive, effects: "OnChange absent"},
		{name: "lost by gossip", was: Alive, since: long, silence: long, pinged: long, want: Alive, effects: "dial ping absent"},
		{name: "has only just appeared", was: Alive, since: time.Second, silence: long, pinged: suspectTimeout, want: Alive, effects: "dial absent"},
		{name: "pings unanswered", was: Alive, since: long, silence: long, pinged: suspectTimeout, want: Failed, effects: "OnChange dial failure"},
		{name: "still silent", was: Failed, since: long, silence: long, pinged: long, want: Failed},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var effects []string
				note := func(happened bool, effect string) {
					if happened {
						effects = append(effects, effect)
					}
				}
				opts := idleOptions(t)
				opts.Tunnel = fixedTunnel{tc.silence}
				opts.OnChange = func() { note(true, "OnChange") }
				opts.OnEvict = func() { note(true, "OnEvict") }
				m, err := New(opts)
				if err != nil {
					t.Fatal(err)
				}

				rec := Record{Identity: newIdentity(t).Public()}
				h := &host{
					rec:           rec,
					stopped:       tc.stopped,
					liveness:      tc.was,
					livenessSince: time.Now().Add(-tc.since),
					suspectedAt:   time.Now().Add(-tc.pinged),
					inGossip:      tc.was == Alive,
					seenInGossip:  tc.was != Unseen,
				}
				m.members.hosts[rec.ID()] = h
				if tc.inGossip {
					m.members.gossipNodes[rec.Name()] = node{id: rec.ID()}
				}
				if tc.evicted {
					m.members.keyring = secret.Keyring{}.Replace([]peer.ID{m.id}, []peer.ID{rec.ID()})
				}

				suspects := m.liveness.judgeHosts()
				note(len(m.liveness.wakeDialler) > 0, "dial")
				note(len(suspects) > 0, "ping")
				note(len(m.liveness.absences) > 0, "absent")
				note(m.liveness.massFailure.hostFailed, "failure")
				if got := strings.Join(effects, " "); h.liveness != tc.want || got != tc.effects {
					t.Errorf("the host is %v, with the effects %q; want %v and %q", h.liveness, got, tc.want, tc.effects)
				}
			})
		})
	}
}
