package host

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// CheckKernel returns an error if the kernel lacks nftables sets with concatenated ranges, which Set requires. It
// creates and deletes such a set in one transaction instead of checking the version, because distributions
// backport the feature.
func (h *Host) CheckKernel() error { return checkKernel() }

func checkKernel(o ...nftables.ConnOption) error {
	conn, _ := nftables.New(o...) // only a lasting one can fail
	t := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: nft.TableName + "-check"})
	if err := nft.AddSet(conn, (&Config{}).localSet().Kernel(t)); err != nil {
		return fmt.Errorf("check the kernel's nftables: %w", err)
	}
	conn.DelTable(t)
	if err := conn.Flush(); errors.Is(err, unix.EINVAL) { // of flags that it does not know
		return &hintError{
			fmt.Errorf("the kernel, Linux %s, is too old: its nftables lacks sets with concatenated ranges",
				kernelRelease()),
			"use Linux 5.6 or later, or a distribution kernel with that feature backported",
		}
	}
	return nil // Set reports any other problem
}

// kernelRelease returns the output of uname -r.
func kernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // fails only for a bad pointer
	return unix.ByteSliceToString(u.Release[:])
}

// releaseAtLeast reports whether a kernel release is major.minor or later. An unknown format counts as old.
func releaseAtLeast(release string, major, minor int) bool {
	var hasMajor, hasMinor int
	_, _ = fmt.Sscanf(release, "%d.%d", &hasMajor, &hasMinor)
	return hasMajor > major || (hasMajor == major && hasMinor >= minor)
}
