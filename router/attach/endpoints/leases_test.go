package endpoints

import (
	"slices"
	"testing"
	"time"
)

func TestJoinExpiresOnlyAfterFailure(t *testing.T) {
	var l Leases
	now := time.Unix(0, 0)
	e := Endpoint{ID: "e", Addr: statics[0]}
	if err := l.Create(e, now); err != nil {
		t.Fatal(err)
	}

	l.Join(e.ID)
	now = now.Add(2 * CallTimeout)
	if got := l.Expire(now); len(got) > 0 {
		t.Errorf("%v expired during the join", got)
	}

	l.GiveUp(e.ID, now)
	if got := l.Expire(now.Add(2 * CallTimeout)); !slices.Equal(got, statics[:1]) {
		t.Errorf("%v expired after the failure, want %v", got, e.Addr)
	}
}
