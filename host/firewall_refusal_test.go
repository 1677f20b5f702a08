package host

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/google/nftables"

	"weft/host/internal/nft"
)

// Tests in package integration have the kernel refuse each transaction. This one covers a failure that must not count.
func TestAnotherOwnerKeepsLinksUp(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	h.container("old", "10.32.0.1/12")

	other := nft.NewWriter(slog.New(slog.DiscardHandler), func(nft.Table) bool { return false })
	defer other.Release()
	var err error
	h.in(func() {
		if err = other.Own(); err == nil { // a table without chains
			err = other.Reconcile(nft.Table{Family: nftables.TableFamilyINet, Sets: []nft.Set{nft.AddrSet("s", nil)}})
		}
		if err == nil {
			err = h.h.OwnTables()
		}
	})
	defer h.h.ReleaseTables()
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip("needs Linux 6.9")
	} else if err != nil {
		t.Fatal(err)
	}

	if err := h.tryApply(); !errors.Is(err, ErrRefused) {
		t.Fatalf("Apply: %v; want ErrRefused", err)
	}

	port := h.port(newSpace(t), "new", "10.32.0.2/12")
	h.in(func() { _, err = h.h.Attach(port) })
	if err != nil {
		t.Fatal(err)
	}
	up := h.run("ip", "-o", "link", "show", "up")
	for name, want := range map[string]bool{Bridge + ":": true, VethName("old"): true, VethName("new"): false} {
		if strings.Contains(up, fmt.Sprint(" ", name)) != want {
			t.Errorf("%s is up: %t, want %t\n%s", name, !want, want, up)
		}
	}
}
