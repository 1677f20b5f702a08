package netns

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// containerReads limits the reads in progress. A read from a hung FUSE or NFS mount cannot be
// cancelled and keeps its thread.
var containerReads = make(chan struct{}, 8)

// ReadFile reads a file of at most limit bytes as the process pid sees it. The container
// controls that path, so symbolic links resolve within its root, only regular files on ordinary file
// systems are opened, and the call returns when ctx ends.
func ReadFile(ctx context.Context, pid int, path string, limit int64) ([]byte, error) {
	type result struct {
		content []byte
		err     error
	}

	// The read runs in a goroutine of its own, which is abandoned if ctx ends first.
	done := make(chan result, 1)
	select {
	case containerReads <- struct{}{}:
		go func() {
			defer func() { <-containerReads }()
			content, err := readInRoot("/proc/"+strconv.Itoa(pid)+"/root", path, limit)
			done <- result{content, err}
		}()
	case <-ctx.Done():
	}

	var r result
	select {
	case r = <-done:
	case <-ctx.Done():
		r.err = ctx.Err()
	}
	if r.err != nil {
		return nil, fmt.Errorf("read %s: %w", path, r.err)
	}
	return r.content, nil
}

var errNotRegular = errors.New("not a regular file")

// readInRoot reads a regular file of at most limit bytes, and resolves its path as if root were "/".
func readInRoot(root, path string, limit int64) ([]byte, error) {
	dir, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %v", root, err) //nolint:errorlint // ENOENT must mean the file
	}
	defer unix.Close(dir)

	// O_PATH does not open the file, so a device or FIFO has no effect.
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	fd, err := unix.Openat2(dir, path, &how)
	// EAGAIN is caused by a concurrent rename or mount.
	for try := 0; errors.Is(err, unix.EAGAIN) && try < 8; try++ {
		fd, err = unix.Openat2(dir, path, &how)
	}
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	var fs unix.Statfs_t
	if err := errors.Join(unix.Fstat(fd, &st), unix.Fstatfs(fd, &fs)); err != nil {
		return nil, err
	}
	switch {
	case st.Mode&unix.S_IFMT != unix.S_IFREG, fs.Type == unix.PROC_SUPER_MAGIC, fs.Type == unix.SYSFS_MAGIC:
		return nil, errNotRegular
	case st.Size > limit:
		return nil, fmt.Errorf("larger than %d bytes", limit)
	case st.Size == 0: // includes the files of other pseudo file systems, whose reads may have effects
		return nil, nil
	}

	// The file is reopened through its descriptor, so the container cannot substitute another after the checks.
	f, err := os.OpenFile("/proc/self/fd/"+strconv.Itoa(fd), os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		// Unwrapping removes the path under /proc/self, which is not the caller's.
		return nil, errors.Unwrap(err)
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, st.Size))
}
