package nft

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestIsRefused(t *testing.T) {
	write := func(cause error) error { return writeError{fmt.Errorf("write table inet weft: %w", cause)} }
	for _, c := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{write(unix.ENOENT), true},
		{write(unix.EPERM), true},
		{write(ownedError{unix.EPERM}), false},
		{write(os.ErrDeadlineExceeded), false},
		{fmt.Errorf("read table inet weft: %w", unix.ENOMEM), false},
	} {
		if got := IsRefused(c.err); got != c.want {
			t.Errorf("IsRefused(%v) = %t", c.err, got)
		}
	}
}
