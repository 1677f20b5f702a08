package userspace

import (
	"testing"

	"golang.org/x/sys/unix"
)

// The tunnel process reads its interface's MTU several times a second, so it must not keep the socket for that.
func TestInterfaceRequestClosesItsSocket(t *testing.T) {
	var used int
	var during, after unix.Stat_t
	if err := onInterface("lo", func(fd int, _ *unix.Ifreq) error {
		used = fd
		return unix.Fstat(fd, &during)
	}); err != nil {
		t.Fatal(err)
	}

	// Another file may have the number by now.
	if unix.Fstat(used, &after) == nil && after.Dev == during.Dev && after.Ino == during.Ino {
		t.Error("the socket is still open")
	}
}
