package attach

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
)

// aFile stands in for a network namespace, which is identified by the file that its path refers to.
func aFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "web")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// renew makes the path refer to a new file, as after a restart.
func renew(t *testing.T, path string) {
	t.Helper()
	if err := os.WriteFile(path+".new", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

// The address that an attach is waiting for is useless to a container that has exited, and must not go to another one
// that has reused its PID or path.
func TestAttachIsCanceledWhenContainerExits(t *testing.T) {
	for how, change := range map[string]func(*testing.T, string){
		"ended":    func(t *testing.T, path string) { os.Remove(path) },
		"replaced": renew,
	} {
		for _, addrs := range [][]string{nil, {"ip:10.32.0.9/12"}} {
			synctest.Test(t, func(t *testing.T) {
				h := newcomer(t)
				path := aFile(t)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				ended := make(chan error, 1)
				go func() {
					_, err := h.Attach(ctx, Request{Container: "netns:" + path, Addrs: addrs})
					ended <- err
				}()
				synctest.Wait()
				if n := h.waiting(); n != 1 {
					t.Fatalf("%d requests are waiting, want 1", n)
				}

				change(t, path)
				if err := <-ended; err == nil || !strings.Contains(err.Error(), "exited or restarted") || h.waiting() != 0 {
					t.Errorf("%s: error %v, %d requests waiting; want \"exited or restarted\" and none",
						how, err, h.waiting())
				}
			})
		}
	}
}

// The container has been replaced by the time that the attach gets its turn.
func TestAttachDetectsReplacedContainer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := joined(t)
		path := aFile(t)
		key := "netns:" + path
		unlock, err := h.keyLocks.Lock(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}

		done := call(func() error {
			_, err := h.Attach(t.Context(), Request{Container: key})
			return err
		})
		if ended, err := done(); ended || h.given() != 1 {
			t.Fatalf("Attach: returned=%v, error %v, %d addresses; want it waiting with 1", ended, err, h.given())
		}

		renew(t, path)
		unlock()
		if ended, err := done(); !ended || err == nil || !strings.Contains(err.Error(), "exited or restarted") {
			t.Errorf("Attach: returned=%v, error %v; want \"exited or restarted\"", ended, err)
		}
		if n := h.given(); n != 0 || h.store.txData.attached[key] != nil {
			t.Errorf("the container has %d addresses and is attached as %+v, want neither", n, h.store.txData.attached[key])
		}
	})
}

func TestSameTarget(t *testing.T) {
	web := Spec{Key: "1", Name: "web", NSID: "4:7"}
	if err := web.checkSameRun(Spec{Key: "1", Name: "shop", NSID: "4:7"}); err != nil {
		t.Errorf("same with only a new name = %v, want nil", err)
	}
	for _, other := range []Spec{{Key: "2", Name: "web", NSID: "4:7"}, {Key: "1", Name: "web", NSID: "4:8"}, {Key: "1", Name: "web"}} {
		if e, ok := errors.AsType[*api.Error](web.checkSameRun(other)); !ok || e.HTTPStatus != http.StatusConflict || !strings.HasPrefix(e.Msg, "web ") {
			t.Errorf("same(%+v) = %v, want status 409 that names web", other, e)
		}
	}
}

// An attach is canceled when its client disconnects from the socket, and leaves nothing reserved.
func TestAttachIsCanceledWhenClientDisconnects(t *testing.T) {
	h := newRealHost(t)
	h.targets = []string{"host2"}
	// With a possibly stale state, the host allocates nothing.
	h.restart(h.loseMark)
	client := serve(t, h.testHost)
	key := "netns:" + pidNetNS(h.process())

	impatient, hangUp := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	// This goroutine's thread is outside the test host, so it must not create anything.
	go func() {
		ended <- client.Do(impatient, "POST", "/attach", Request{Container: key}, nil)
	}()
	until(t, "the attach waits", func() bool { return h.waiting() == 1 })

	hangUp()
	if err := <-ended; err == nil {
		t.Error("an attach succeeded after its caller had disconnected")
	}
	until(t, "nobody waits", func() bool { return h.waiting() == 0 })
	h.space.ConfirmAlone()
	h.look()
	h.says("")
	h.really("")
}
