package addrspace

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/peer"
)

var tiny = pfx("10.33.0.0/29")

// startContainer allocates with Docker's time limit, which ends before a hold does.
func (m *member) startContainer(t *testing.T) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
	defer cancel()
	began := time.Now()
	_, _, err := m.allocate(ctx, "new", tiny)
	return time.Since(began), err
}

func TestReplacementInFullSubnet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		m.allocates(t, tiny, 0, 6)
		failsImmediately := func(want string) {
			t.Helper()
			for name, m := range map[string]*member{"the containers' host": m, "another host": f.first} {
				if took, err := m.startContainer(t); took > time.Second || !strings.Contains(api.Describe(err), want) {
					t.Errorf("on %s: error = %v after %v, want %q immediately", name, err, took, want)
				}
			}
		}

		failsImmediately("10.33.0.0/29 is full: every address is in use; try: remove a container")
		m.Free("0")
		failsImmediately("is held for another 3")

		time.Sleep(10 * time.Second)
		if _, err := f.first.startContainer(t); err != nil {
			t.Errorf("allocating while another host's hold ends within the time limit: %v", err)
		}
	})
}

func TestRefusalDoesNotProveAFullSubnet(t *testing.T) {
	for name, prepare := range map[string]func(owner, m *member){
		"the owner has free addresses": func(_, m *member) {
			m.requests.requestFrom = func(context.Context, peer.ID, spaceRequest) (bool, error) { return false, nil }
		},
		"the owner is not ready": func(owner, _ *member) {
			owner.mu.Lock()
			defer owner.mu.Unlock()
			owner.adoptionErr = errors.New("Docker has not responded yet")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t)
				m := f.join(0)
				synctest.Wait()
				prepare(f.first, m)
				if took, err := m.startContainer(t); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("error = %v after %v, want a wait until the time limit", err, took)
				}
			})
		})
	}
}
