package host

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// oldKernel responds like a kernel before 5.6. It is generic only to avoid importing the library's netlink package.
func oldKernel[M any]([]M) ([]M, error) { return nil, unix.EINVAL }

func TestOldKernel(t *testing.T) {
	var old *hintError
	if err := checkKernel(nftables.WithTestDial(oldKernel)); !errors.As(err, &old) || !strings.Contains(old.Hint(), "Linux 5.6") {
		t.Errorf("checkKernel = %v, want an error whose hint names Linux 5.6", err)
	}
	h := newTestHost(t)
	h.in(func() {
		if err := h.h.CheckKernel(); err != nil {
			t.Error(err)
		}
	})
	if left := h.sh("nft list tables"); left != "" {
		t.Errorf("the kernel check left tables behind: %s", left)
	}
}
