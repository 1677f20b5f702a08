package userspace

import (
	"testing"

	"weft/peer/internal/udpmsg"
)

// When the other messages are sent, one that still has room is held back for more datagrams.
func TestOutboxHoldsTheLastMessage(t *testing.T) {
	t.Parallel()
	const size, count, full = 1400, 50, udpmsg.MaxPayload / 1400
	o, to := newOutbox(), &endpoint{}
	add := func(i int) {
		o.room(size)[0] = byte(i)
		o.add(size, to, true)
	}
	for i := range count {
		add(i)
	}
	held := o.hold()
	if len(o.groups) != 1 || o.groups[0].count != full || held.count != count-full {
		t.Fatalf("%v are sent, and %v is held, of which one has room for %d", o.groups, held, full)
	}
	o.reset()
	o.resume(held)
	add(count)
	if len(o.groups) != 1 || o.groups[0].count != count-full+1 {
		t.Fatalf("%v are sent then", o.groups)
	}
	for i := range o.groups[0].count {
		if got := int(o.b[i*size]); got != full+i {
			t.Errorf("datagram %d is number %d, want %d", i, got, full+i)
		}
	}
	o.reset()
	add(0)
	if only := o.hold(); only.count != 0 || len(o.groups) != 1 {
		t.Errorf("the only message is held: nothing would be sent")
	}
}

// A message that is full of small datagrams gains nothing from waiting for more.
func TestOutboxIsCompleteWithAFullMessage(t *testing.T) {
	t.Parallel()
	o, to := newOutbox(), &endpoint{}
	for i := range udpmsg.MaxSegments {
		if o.complete() {
			t.Fatalf("complete with %d datagrams", i)
		}
		o.add(96, to, true)
	}
	if !o.complete() || len(o.groups) != 1 {
		t.Errorf("not complete with %v", o.groups)
	}
}
