package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/peer"
)

// donors is a set of fake hosts that each reply after a delay.
type donors struct {
	requester
	mu    sync.Mutex // guards the fields below
	hosts []peer.ID
	after time.Duration
	gives map[peer.ID]int // number of grants
	dead  map[peer.ID]bool
	asked []peer.ID
	busy  int
	most  int // concurrent calls
	no    error
}

func newDonors(n int, after time.Duration) *donors {
	d := &donors{after: after, gives: map[peer.ID]int{}, dead: map[peer.ID]bool{}}
	for i := range n {
		d.hosts = append(d.hosts, peer.ID{byte(i + 1)})
	}

	d.withTimeout = func(ctx context.Context, least time.Duration, _ ...peer.ID) (context.Context, context.CancelFunc) {
		return context.WithTimeout(ctx, least)
	}
	d.orderDonors = func(spaceRequest) ([]peer.ID, error) { return d.hosts, nil }
	d.mayRequestFrom = func(id peer.ID) (bool, error) {
		d.mu.Lock()
		defer d.mu.Unlock()
		return !d.dead[id], d.no
	}
	d.requestFrom = func(ctx context.Context, id peer.ID, _ spaceRequest) (bool, error) {
		d.mu.Lock()
		d.asked = append(d.asked, id)
		d.busy++
		d.most = max(d.most, d.busy)
		d.mu.Unlock()
		defer func() {
			d.mu.Lock()
			d.busy--
			d.mu.Unlock()
		}()

		select {
		case <-time.After(d.after):
		case <-ctx.Done():
			return false, ctx.Err()
		}

		d.mu.Lock()
		defer d.mu.Unlock()
		if d.gives[id] == 0 {
			return false, nil
		}
		d.gives[id]--
		return true, nil
	}
	return d
}

// many makes concurrent requests, one per subnet.
func (d *donors) many(ctx context.Context, subnets ...netip.Prefix) (got int) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	seen := d.grantCount.Load()
	for _, s := range subnets {
		wg.Go(func() {
			if ok, _ := d.obtainSpace(ctx, spaceRequest{subnet: s}, seen); ok {
				mu.Lock()
				got++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return got
}

func TestConcurrentRequestsShareGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDonors(5, 100*time.Millisecond)
		d.gives[peer.ID{3}] = 9
		if got := d.many(t.Context(), append(slices.Repeat([]netip.Prefix{wholeRange}, 50), partOfIt)...); got != 51 {
			t.Errorf("%d of 51 callers learn of the grant", got)
		}
		if d.gives[peer.ID{3}] != 8 || d.most != 1 {
			t.Errorf("%d grants, %d concurrent calls", 9-d.gives[peer.ID{3}], d.most)
		}

		d.hosts = nil
		// A grant that arrived since the caller last looked counts, or it would request too much.
		if got, err := d.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0); !got || err != nil || d.gives[peer.ID{3}] != 8 {
			t.Errorf("after the grant: %v, %v, %d grants", got, err, 9-d.gives[peer.ID{3}])
		}
	})
}

func TestConcurrentRequestsShareRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDonors(5, 100*time.Millisecond)
		if got := d.many(t.Context(), slices.Repeat([]netip.Prefix{wholeRange}, 50)...); got != 0 || len(d.asked) != 5 {
			t.Errorf("%d callers learn of a grant, after %d calls", got, len(d.asked))
		}
	})
}

func TestRequestRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDonors(50, time.Hour)
		d.dead[peer.ID{1}] = true

		start := time.Now()
		got, err := d.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0)
		if took := time.Since(start); got || !errors.Is(err, context.DeadlineExceeded) || took != roundTimeout {
			t.Errorf("no donor responds: %v, %v after %v", got, err, took)
		}
		if want := []peer.ID{{2}, {3}, {4}}; !slices.Equal(d.asked, want) {
			t.Errorf("asked %v, want %v", d.asked, want)
		}

		// A host that dies during the request to another is skipped.
		d.asked = nil
		time.AfterFunc(time.Second, func() {
			d.mu.Lock()
			defer d.mu.Unlock()
			for _, id := range d.hosts {
				d.dead[id] = id != peer.ID{9}
			}
		})
		_, _ = d.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0)
		if want := []peer.ID{{2}, {9}}; !slices.Equal(d.asked, want) {
			t.Errorf("asked %v, want %v", d.asked, want)
		}

		d.asked, d.no = nil, errResetting
		if got, err := d.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0); got || !errors.Is(err, errResetting) || len(d.asked) > 0 {
			t.Errorf("a host that may accept no space: %v, %v, asked %v", got, err, d.asked)
		}
	})
}

// A caller that shares a round starts its own if the round's initiator is canceled.
func TestCanceledRoundIsRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDonors(2, time.Second)
		d.gives[peer.ID{2}] = 1
		first, hangUp := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, hangUp)

		var wg sync.WaitGroup
		wg.Go(func() {
			if got, err := d.obtainSpace(first, spaceRequest{subnet: wholeRange}, 0); got || !errors.Is(err, context.Canceled) {
				t.Errorf("the canceled caller: %v, %v", got, err)
			}
		})
		synctest.Wait()
		if got, err := d.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0); !got || err != nil {
			t.Errorf("the waiting caller: %v, %v", got, err)
		}
		wg.Wait()
	})
}

// A reset waits for the request in progress, but not for the queued ones.
func TestResetPausesRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDonors(50, 1500*time.Millisecond)
		sp := newJoiningHost(t)
		sp.requests.orderDonors, sp.requests.requestFrom = d.orderDonors, d.requestFrom
		sp.requests.mayRequestFrom = func(peer.ID) (bool, error) { return true, sp.checkMayAccept() }

		ended := make(chan error)
		go func() {
			_, err := sp.requests.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0)
			ended <- err
		}()
		synctest.Wait()
		start := time.Now()
		if _, err := sp.BeginReset(t.Context(), true); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took != d.after {
			t.Errorf("BeginReset waited %v, want %v", took, d.after)
		}
		if err := <-ended; !errors.Is(err, errResetting) || len(d.asked) != 1 {
			t.Errorf("the request returned %v after %d calls, want errResetting after 1", err, len(d.asked))
		}

		impatient, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		(&Reset{sp.Manager}).Cancel()
		go func() {
			_, err := sp.requests.obtainSpace(t.Context(), spaceRequest{subnet: wholeRange}, 0)
			ended <- err
		}()
		synctest.Wait()
		if _, err := sp.requests.pause(impatient); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a canceled reset returned %v, want context.DeadlineExceeded", err)
		}
		if err := <-ended; errors.Is(err, errResetting) || len(d.asked) < 5 {
			t.Errorf("requests must resume: %v, %d calls", err, len(d.asked))
		}
	})
}
