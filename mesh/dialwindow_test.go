package mesh

import (
	"net"
	"slices"
	"testing"

	"weft/mesh/oplog"
)

func TestDialWindow(t *testing.T) {
	var w dialWindow
	dials := func() (n int) {
		for w.takeDial() {
			n++
		}
		w.startInterval()
		return n
	}

	var got []int
	for range 10 {
		got = append(got, dials())
	}
	if want := []int{2, 4, 8, 16, 32, 64, 128, 256, maxHostDials, maxHostDials}; !slices.Equal(got, want) {
		t.Errorf("while no host accepts: %v dials per tick, want %v", got, want)
	}

	a, b := net.Pipe()
	a, b = w.trackConn(a), w.trackConn(b)
	if n := dials(); n != 0 {
		t.Errorf("%d dials during two joins", n)
	}

	a.Close()
	a.Close()
	if n := dials(); n != minWindow || w.openJoins.Load() != 1 {
		t.Errorf("after a host has accepted: %d dials, %d open", n, w.openJoins.Load())
	}
	b.Close()
}

func TestOnlyNamesAreRepeatedInALargeMesh(t *testing.T) {
	grant, name := oplog.Entry{Kind: oplog.KindIPAM}, oplog.Entry{Kind: oplog.KindName}
	var o outbox
	if len(o.worthRepeating([]oplog.Entry{grant})) != 1 {
		t.Error("a small mesh does not repeat a grant")
	}

	o.largeMesh.Store(true)
	if len(o.worthRepeating([]oplog.Entry{grant})) != 0 || len(o.worthRepeating([]oplog.Entry{grant, name})) != 2 {
		t.Error("a large mesh must repeat a name with the entries before it, and nothing else")
	}
}
