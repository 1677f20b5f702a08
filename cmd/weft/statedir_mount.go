package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// mountTimeout limits the wait for an automount. That waits 90 s for a missing disk, and at boot Docker waits for weft.
const mountTimeout = 5 * time.Second

// checkStateMounted fails if the state directory has no identity, and lies on a file system that is configured but not
// mounted. A router would otherwise start as a new host, without its access rules. systemd retries the failed start.
// etc is the directory /etc.
func checkStateMounted(stateDir, etc string) error {
	// This also triggers an automount. If that fails, the error is another one, which the router reports.
	found := make(chan error, 1)
	go func() {
		_, err := os.Lstat(filepath.Join(stateDir, "identity"))
		found <- err
	}()
	select {
	case err := <-found:
		if !errors.Is(err, fs.ErrNotExist) {
			return nil
		}
	case <-time.After(mountTimeout):
		return fail("check its disk", "%s does not respond", stateDir)
	}

	configured, mounted := mountPoints(etc+"/fstab"), mountPoints("/proc/self/mounts")
	abs, err := filepath.Abs(stateDir)
	if err != nil {
		return err
	}
	for dir := resolveLinks(abs); len(dir) > 1; dir = filepath.Dir(dir) {
		unit := strings.NewReplacer("/", "-", "-", `\x2d`).Replace(dir[1:]) + ".mount"
		if (configured[dir] || fileExists(etc+"/systemd/system/"+unit)) && !mounted[dir] {
			return fail("mount it; if the disk is gone for good, remove its line in /etc/fstab or its mount unit",
				"%s is not mounted, and may hold this host's identity and state", dir)
		}
	}
	return nil
}

// mountPoints returns the mount points in a file with the format of fstab(5). A missing file has none.
func mountPoints(path string) map[string]bool {
	points := map[string]bool{}
	table, _ := os.ReadFile(path)
	for line := range strings.Lines(string(table)) {
		if fields := strings.Fields(line); len(fields) > 1 && fields[0][0] != '#' {
			points[filepath.Clean(strings.ReplaceAll(fields[1], `\040`, " "))] = true
		}
	}
	return points
}

// resolveLinks resolves the symbolic links in the part of an absolute path that exists.
func resolveLinks(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return filepath.Join(resolveLinks(filepath.Dir(path)), filepath.Base(path))
}
