package mesh

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"weft/internal/dev/testenv"
)

// numbered returns entries of 200 bytes, with epochs in the given range.
func numbered(t *testing.T, kind Kind, from, to uint64) (es []Entry) {
	t.Helper()
	id := newIdentity(t)
	for i := from; i <= to; i++ {
		es = append(es, wireEntry(t, id, Entry{Epoch: i, Seq: 2, Kind: kind, Payload: make([]byte, 101)}))
	}
	return es
}

func numbers(es []Entry) (out []uint64) {
	for _, e := range es {
		out = append(out, e.Epoch)
	}
	return out
}

// A host's own entries are sent before forwarded ones and are retransmitted twice. Batches are limited in size.
func TestOutboxOrderAndRetransmission(t *testing.T) {
	queue := outbox{wake: make(chan struct{}, 1)}
	now := time.Now()
	queue.enqueue(&queue.relay, numbered(t, KindName, 100, 100+flushMax))
	queue.enqueue(&queue.own, numbered(t, KindName, 1, 3))

	own, relay, wait := queue.takeBatch(now)
	if !slices.Equal(numbers(own), []uint64{1, 2, 3}) || len(relay) != flushMax-3 || wait != flushPause {
		t.Errorf("sent %v and %d forwarded entries, next flush after %v", numbers(own), len(relay), wait)
	}

	own, relay, wait = queue.takeBatch(now)
	if len(own) != 0 || len(relay) != 4 || wait != repeatDelays[0] {
		t.Errorf("then sent %v and %d forwarded entries, next flush after %v", numbers(own), len(relay), wait)
	}

	for i, at := range repeatDelays {
		now = now.Add(at)
		own, _, wait = queue.takeBatch(now)
		if !slices.Equal(numbers(own), []uint64{1, 2, 3}) || (wait == 0) != (i == len(repeatDelays)-1) {
			t.Errorf("retransmission %d: %v, next flush after %v", i, numbers(own), wait)
		}
	}

	own, relay, wait = queue.takeBatch(now.Add(time.Hour))
	if len(own)+len(relay) != 0 || wait != 0 {
		t.Errorf("the outbox never drains: %v, %v, %v", own, relay, wait)
	}

	if dropped := queue.enqueue(&queue.own, numbered(t, KindName, 1, maxQueued+10)); dropped != 10 {
		t.Errorf("%d entries were dropped", dropped)
	}
	if n, _ := queue.queueLens(); n != maxQueued {
		t.Errorf("%d entries are queued", n)
	}
	if dropped := queue.enqueue(&queue.relay, numbered(t, KindName, 1, 1)); dropped != 0 {
		t.Error("own entries displace forwarded ones")
	}
}

func TestPackRespectsDatagramSize(t *testing.T) {
	for _, b := range packEntries(numbered(t, KindName, 1, 50), gossipDirect) {
		if len(b) > maxGossip || len(b) < maxGossip/2 {
			t.Errorf("a datagram of %d bytes", len(b))
		}
	}
	if out := packEntries([]Entry{wireEntry(t, newIdentity(t), Entry{Epoch: 1, Seq: 2, Kind: KindName, Payload: make([]byte, maxPayload)})}, gossipRelay); len(out) != 1 || len(out[0]) > maxGossip {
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
			es, err := x.mesh.Append(Draft{Kind: KindName, Payload: []byte("y")})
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
