package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckStateMounted(t *testing.T) {
	for _, test := range []struct {
		name, stateDir, fstab, file string // ROOT stands for a directory with "disk", and a link to that
		refused                     bool
	}{
		{name: "no disk", stateDir: "ROOT/disk", fstab: "/dev/a / ext4\n/dev/b none swap\n\n"},
		{name: "its own disk", stateDir: "ROOT/disk", fstab: "/dev/b ROOT/disk/ ext4 nofail", refused: true},
		{name: "a parent's disk", stateDir: "ROOT/disk/a/weft", fstab: "/dev/b\tROOT/disk ext4 noauto", refused: true},
		{name: "through a link", stateDir: "ROOT/link/weft", fstab: "/dev/b ROOT/disk ext4", refused: true},
		{name: "a space", stateDir: "ROOT/my disk", fstab: `/dev/b ROOT/my\040disk ext4`, refused: true},
		{name: "a comment", stateDir: "ROOT/disk", fstab: "#/dev/b ROOT/disk ext4"},
		{name: "another disk", stateDir: "ROOT/disk2", fstab: "/dev/b ROOT/disk ext4"},
		{name: "mounted", stateDir: "/proc/weft", fstab: "proc /proc proc"},
		{name: "an identity exists", stateDir: "ROOT/disk", fstab: "/dev/b ROOT/disk ext4", file: "disk/identity"},
		{name: "a unit", stateDir: "/no/such-disk/weft", file: `systemd/system/no-such\x2ddisk.mount`, refused: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			root := resolveLinks(t.TempDir())
			inRoot := strings.NewReplacer("ROOT", root).Replace
			for _, err := range []error{
				os.Mkdir(root+"/disk", 0o700),
				os.MkdirAll(root+"/systemd/system", 0o700),
				os.Symlink("disk", root+"/link"),
				os.WriteFile(root+"/fstab", []byte(inRoot(test.fstab)), 0o600),
			} {
				if err != nil {
					t.Fatal(err)
				}
			}
			if test.file != "" {
				if err := os.WriteFile(filepath.Join(root, test.file), nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}

			if err := checkStateMounted(inRoot(test.stateDir), root); (err != nil) != test.refused {
				t.Errorf("checkStateMounted = %v, want a refusal: %v", err, test.refused)
			}
		})
	}
}
