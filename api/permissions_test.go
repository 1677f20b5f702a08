package api

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
)

// searchableDir returns a new directory that all users can reach.
func searchableDir(t *testing.T) string {
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// For each user, the kernel and permits agree on which files are writable, with every combination of permissions.
func TestPermitsAgreesWithKernel(t *testing.T) {
	testenv.NeedRoot(t)
	const owner, named, stranger, owningGroup, namedGroup = 65001, 65002, 65003, 65004, 65005
	const aclOwner, aclMask, aclOthers = 1, 0x10, 0x20

	dir := searchableDir(t)
	var files []string
	for bits := range 3 << 6 {
		may := func(bit int) uint16 { return uint16(bits>>bit&1) * mayWrite }
		entries := []aclEntry{{aclOwner, may(0), 0}, {aclOwningGroup, may(1), 0}, {aclOthers, may(2), 0}}
		// The first third has only a mode. In the second, a mask without write permission is empty.
		if third := bits >> 6; third > 0 {
			mask := may(5) | uint16(third-1)*4
			entries = []aclEntry{
				entries[0], {aclUser, may(3), named}, entries[1], {aclGroup, may(4), namedGroup}, {aclMask, mask, 0}, entries[2],
			}
		}

		file := filepath.Join(dir, fmt.Sprint(bits))
		acl, _ := binary.Append([]byte{2, 0, 0, 0}, binary.LittleEndian, entries)
		err := errors.Join(os.WriteFile(file, nil, 0), os.Chown(file, owner, owningGroup),
			unix.Setxattr(file, "system.posix_acl_access", acl, 0))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}

	for _, uid := range []uint32{owner, named, stranger} {
		for _, groups := range [][]uint32{{7}, {owningGroup}, {namedGroup}, {owningGroup, namedGroup}} {
			const script = `for f; do if true >>"$f"; then echo true; else echo false; fi; done`
			cmd := exec.CommandContext(t.Context(), "sh", append([]string{"-c", script, "sh"}, files...)...)
			cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: 7, Groups: groups}}
			out, err := cmd.Output()
			kernel := strings.Fields(string(out))
			if err != nil || len(kernel) != len(files) {
				t.Fatalf("got %q, %v", out, err)
			}

			groupIDs := strings.Fields(strings.Trim(fmt.Sprint(groups), "[]"))
			for i, file := range files {
				if got := permits(file, fmt.Sprint(uid), groupIDs, mayWrite); fmt.Sprint(got) != kernel[i] {
					t.Errorf("user %d in %v, permissions %08b: got %t, unlike the kernel", uid, groups, i, got)
				}
			}
		}
	}
}
