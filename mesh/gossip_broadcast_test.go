package mesh

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/mesh/oplog"
)

// numbered returns entries of 200 bytes, with epochs in the given range.
func numbered(t *testing.T, kind oplog.Kind, from, to uint64) (es []oplog.Entry) {
	t.Helper()
	id := newIdentity(t)
	for i := from; i <= to; i++ {
		es = append(es, wireEntry(t, id, oplog.Entry{Epoch: i, Seq: 2, Kind: kind, Payload: make([]byte, 101)}))
	}
	return es
}

func numbers(es []oplog.Entry) (out []uint64) {
	for _, e := range es {
		out = append(out, e.Epoch)
	}
	return out
}

// A host's own entries are sent before forwarded ones and are retransmitted twice. Batches are limited in size.
// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestOutboxOrderAndRetransmission(t *testing.T) {
	queue := outbox{wake: make(chan struct{}, 1)}
	now := time.Now()
	queue.enqueue(&queue.relay, numbered(t, oplog.KindName, 100, 100+flushMax))
	queue.enqueue(&queue.own, numbered(t, oplog.KindName, 1, 3))

	t.Run("own entries go first", func(t *testing.T) {
		own, relay, wait := queue.takeBatch(now)
		if got, want := numbers(own), []uint64{1, 2, 3}; !slices.Equal(got, want) {
			t.Errorf("own entries = %v, want %v", got, want)
		}
		if len(relay) != flushMax-3 {
			t.Errorf("len(relay) = %v, want %v", len(relay), flushMax-3)
		}
		if wait != flushPause {
			t.Errorf("wait = %v, want %v", wait, flushPause)
		}
	})

	t.Run("remaining forwarded entries", func(t *testing.T) {
		own, relay, wait := queue.takeBatch(now)
		if len(own) != 0 {
			t.Errorf("own entries = %v, want none", numbers(own))
		}
		if len(relay) != 4 {
			t.Errorf("len(relay) = %v, want 4", len(relay))
		}
		if wait != repeatDelays[0] {
			t.Errorf("wait = %v, want %v", wait, repeatDelays[0])
		}
	})

	t.Run("retransmissions", func(t *testing.T) {
		for i, at := range repeatDelays {
			now = now.Add(at)
			own, _, wait := queue.takeBatch(now)
			if got, want := numbers(own), []uint64{1, 2, 3}; !slices.Equal(got, want) {
				t.Errorf("retransmission %d: own entries = %v, want %v", i, got, want)
			}
			if last := i == len(repeatDelays)-1; (wait == 0) != last {
				t.Errorf("retransmission %d: wait = %v, want 0 if and only if it is the last", i, wait)
			}
		}
	})

	t.Run("drained", func(t *testing.T) {
		own, relay, wait := queue.takeBatch(now.Add(time.Hour))
		if len(own) != 0 {
			t.Errorf("own entries = %+v, want none", own)
		}
		if len(relay) != 0 {
			t.Errorf("forwarded entries = %+v, want none", relay)
		}
		if wait != 0 {
			t.Errorf("wait = %v, want 0", wait)
		}
	})

	t.Run("overflow", func(t *testing.T) {
		if dropped := queue.enqueue(&queue.own, numbered(t, oplog.KindName, 1, maxQueued+10)); dropped != 10 {
			t.Errorf("%d entries were dropped, want 10", dropped)
		}
		if n, _ := queue.queueLens(); n != maxQueued {
			t.Errorf("%d entries are queued, want %d", n, maxQueued)
		}
		if dropped := queue.enqueue(&queue.relay, numbered(t, oplog.KindName, 1, 1)); dropped != 0 {
			t.Error("own entries displace forwarded ones")
		}
	})
}

func TestPackRespectsDatagramSize(t *testing.T) {
	for _, b := range packEntries(numbered(t, oplog.KindName, 1, 50), gossipDirect) {
		if len(b) > maxGossip || len(b) < maxGossip/2 {
			t.Errorf("a datagram of %d bytes", len(b))
		}
	}
	if out := packEntries([]oplog.Entry{wireEntry(t, newIdentity(t), oplog.Entry{Epoch: 1, Seq: 2, Kind: oplog.KindName, Payload: make([]byte, maxPayload)})}, gossipRelay); len(out) != 1 || len(out[0]) > maxGossip {
		t.Error("the biggest entry does not fit a datagram")
	}
}

// With more than directMax hosts, entries are forwarded, so a write reaches all hosts promptly without waiting for
// a sync.
//
//weft:stage long-simulations
func TestLargeMeshForwardsEntries(t *testing.T) {
	testenv.Heavy(t)
	bubble(t, func(t *testing.T, w *world) {
		w.log = slog.New(slog.DiscardHandler)
		bs := w.meet(directMax + 16)
		advance(5 * time.Second)

		var all []time.Duration
		for i := range 15 {
			x := bs[i]
			es, err := x.mesh.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("y")})
			if err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			for slices.ContainsFunc(bs, func(y *box) bool { return !y.has(es[0]) }) {
				advance(2 * time.Millisecond)
			}
			all = append(all, time.Since(start))
			advance(200 * time.Millisecond)
		}

		t.Logf("p50 %v, worst %v", quantile(all, 50), quantile(all, 100))
		if quantile(all, 50) > 100*time.Millisecond {
			t.Errorf("the median delay is %v of virtual time, want at most 100ms", quantile(all, 50))
		}
	})
}
