package host

import (
	"errors"
	"strings"
	"testing"
)

func TestInvalidConfigIsARefusal(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	h.container("old", "10.32.0.1/12")

	valid := h.c.MeshPrefixes
	h.c.MeshPrefixes = parsePrefixes("0.0.0.0/2")
	if err := h.tryApply(); !errors.Is(err, ErrRefused) || strings.Contains(err.Error(), "kernel") {
		t.Fatalf("Apply: %v; want ErrRefused, without blaming the kernel", err)
	}

	port := h.port(newSpace(t), "new", "10.32.0.2/12")
	var err error
	h.in(func() {
		// SetServices must not end the refusal.
		if err = h.h.SetServices(nil); err == nil {
			_, err = h.h.Attach(port)
		}
	})
	refusal := h.h.Refusal()
	if err != nil || !refusal.Stale {
		t.Fatalf("error %v, refusal %+v; want stale rules", err, refusal)
	}
	if err := errors.Join(refusal.Undone("a"), refusal.Unenforced("b")); strings.Contains(err.Error(), "kernel") {
		t.Errorf("a message blames the kernel: %v", err)
	}
	up := h.run("ip", "-o", "link", "show", "up")
	for name, want := range map[string]bool{Bridge + ":": true, VethName("old"): true, VethName("new"): false} {
		if strings.Contains(up, " "+name) != want {
			t.Errorf("%s is up: %t, want %t\n%s", name, !want, want, up)
		}
	}

	h.c.MeshPrefixes = valid
	h.apply()
	if cause := h.h.Refusal().Cause; cause != nil {
		t.Errorf("the refusal outlasts a valid Config: %v", cause)
	}
}
