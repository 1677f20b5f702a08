package attach

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
)

// aFile stands for a network namespace: what counts is which file a path leads to.
func aFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "web")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// renew makes the path lead to another one, as after a restart.
func renew(t *testing.T, path string) {
	t.Helper()
	if err := os.WriteFile(path+".new", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

// What an attach waits for is of no use to a container that has ended, and not for
// the one that has its process ID or its path since.
func TestAttachIsCanceledWhenContainerExits(t *testing.T) {
	for how, change := range map[string]func(*testing.T, string){
		"ended":    func(t *testing.T, path string) { os.Remove(path) },
		"replaced": renew,
	} {
		for _, addrs := range [][]string{nil, {"ip:10.32.0.9/12"}} {
			synctest.Test(t, func(t *testing.T) {
				h, path := newcomer(t), aFile(t)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				ended := make(chan error, 1)
				go func() {
					_, err := h.Attach(ctx, Request{Container: "netns:" + path, Addrs: addrs})
					ended <- err
				}()
				synctest.Wait()
				if n := h.waiting(); n != 1 {
					t.Fatalf("%d wait", n)
				}
				change(t, path)
				if err := <-ended; err == nil || !strings.Contains(err.Error(), "exited or restarted") || h.waiting() != 0 {
					t.Errorf("%s: %v, and %d wait", how, err, h.waiting())
				}
			})
		}
	}
}

// The container is another one by the time that its turn comes.
func TestAttachDetectsReplacedContainer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, path := joined(t), aFile(t)
		key := "netns:" + path
		unlock, err := h.ops.Lock(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		done := call(func() error {
			_, err := h.Attach(t.Context(), Request{Container: key})
			return err
		})
		if ended, err := done(); ended || h.given() != 1 {
			t.Fatalf("ended %v with %v, and it has %d addresses", ended, err, h.given())
		}
		renew(t, path)
		unlock()
		if ended, err := done(); !ended || err == nil || !strings.Contains(err.Error(), "exited or restarted") {
			t.Errorf("ended %v with %v", ended, err)
		}
		if n := h.given(); n != 0 || h.store.attached[key] != nil {
			t.Errorf("it has %d addresses, attached as %+v", n, h.store.attached[key])
		}
	})
}

func TestSameTarget(t *testing.T) {
	web := Spec{Key: "1", Name: "web", NSID: "4:7"}
	if err := web.same(Spec{Key: "1", Name: "shop", NSID: "4:7"}); err != nil {
		t.Errorf("a new name: %v", err)
	}
	for _, other := range []Spec{{Key: "2", Name: "web", NSID: "4:7"}, {Key: "1", Name: "web", NSID: "4:8"}, {Key: "1", Name: "web"}} {
		if e, ok := errors.AsType[*api.Error](web.same(other)); !ok || e.Code != 409 || !strings.HasPrefix(e.Msg, "web ") {
			t.Errorf("%+v: %v", other, e)
		}
	}
}

// An attach whose client hangs up ends, over the socket as here, and nothing is kept for it.
func TestAttachIsCanceledWhenClientDisconnects(t *testing.T) {
	h := newRealHost(t)
	h.targets = []string{"host2"}
	h.restart(h.loseMark) // in doubt, it gives out nothing
	client := serve(t, h.testHost)
	key := "netns:" + pidNetNS(h.process())
	impatient, hangUp := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { // on another thread, not in this host: it must not come to making anything
		ended <- client.Do(impatient, "POST", "/attach", Request{Container: key}, nil)
	}()
	until(t, "the attach waits", func() bool { return h.waiting() == 1 })
	hangUp()
	if err := <-ended; err == nil {
		t.Error("it is attached")
	}
	until(t, "nobody waits", func() bool { return h.waiting() == 0 })
	h.space.ConfirmAlone()
	h.look()
	h.says("")
	h.really("")
}
