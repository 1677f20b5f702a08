package docker

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"
	"golang.org/x/sys/unix"
)

// This file decides which mounts hold a service's data, and when that data is gone.

const (
	// probeTimeout is how long a listing waits for the file system of a bind mount, which may be a dead NFS server.
	probeTimeout = time.Second
	// maxRemovedVolumes limits the removals that a client remembers. A forgotten volume counts as existing.
	maxRemovedVolumes = 4096
)

// pathProbes finds out which paths are directories. A call on a hung mount cannot be canceled, so each runs in a
// goroutine that may outlive its caller, and a path has at most one.
type pathProbes struct {
	open    func(path string) error // returns nil for a directory, and ENOTDIR for another kind of file
	pending sync.Map                // a *pathProbe for each path whose call has not returned
}

type pathProbe struct {
	deadline time.Time
	done     chan struct{}
	err      error // valid once done is closed
}

// start probes a path, unless an earlier probe is still waiting for it.
func (p *pathProbes) start(path string) *pathProbe {
	probe := &pathProbe{deadline: time.Now().Add(probeTimeout), done: make(chan struct{})}
	if earlier, isPending := p.pending.LoadOrStore(path, probe); isPending {
		return earlier.(*pathProbe)
	}

	go func() {
		probe.err = p.open(path)
		p.pending.Delete(path)
		close(probe.done)
	}()
	return probe
}

// wait returns the probe's result, or ETIMEDOUT. Once the deadline has passed, a hung mount delays no further caller.
func (p *pathProbe) wait() error {
	select {
	case <-p.done:
	case <-time.After(time.Until(p.deadline)):
	}

	// If both were ready, the select may have chosen the timer.
	select {
	case <-p.done:
		return p.err
	default:
		return unix.ETIMEDOUT
	}
}

// daemonRoot returns the path of Docker's root directory. weft's own view of the files differs in its container and in
// systemd's sandbox.
func (c *Client) daemonRoot() string {
	return "/proc/" + cmp.Or(c.activation.daemonPID(), "1") + "/root"
}

// openDirectory implements pathProbes.open for the paths that Docker sees.
func (c *Client) openDirectory(source string) error {
	root, err := unix.Open(c.daemonRoot(), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(root)

	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT}
	fd, err := unix.Openat2(root, source, &how)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// removedVolumes has the named volumes whose last event is their removal.
type removedVolumes struct {
	mu    sync.Mutex // guards names
	names []string   // the oldest first
}

// recordEvent ignores all messages but the creation and the removal of a named volume.
func (r *removedVolumes) recordEvent(message events.Message) {
	name, isRemoval := message.Actor.ID, message.Action == events.ActionDestroy
	isRelevant := message.Type == events.VolumeEventType && (isRemoval || message.Action == events.ActionCreate)
	if !isRelevant || isAnonymous(name) {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.names = slices.DeleteFunc(r.names, func(n string) bool { return n == name })
	if isRemoval {
		r.names = append(r.names[max(0, len(r.names)+1-maxRemovedVolumes):], name)
	}
}

func (r *removedVolumes) has(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.names, name)
}

// KeepsData reports whether an element of ServiceContainer.Data may still serve a later container. A directory always
// may, because a missing one may be on a disk that is not mounted. An anonymous volume never does.
func (c *Client) KeepsData(ctx context.Context, source string) bool {
	switch {
	case path.IsAbs(source):
		return true
	case isAnonymous(source):
		return false
	// Without an event, Docker may only have started on an empty data directory.
	case !c.removedVolumes.has(source):
		return true
	}

	// The event of its creation may have been missed.
	err := c.callAPI(ctx, func(api *engine) error {
		_, err := api.VolumeInspect(ctx, source, client.VolumeInspectOptions{})
		return err
	})
	return !errors.Is(err, ErrNotFound)
}

// isAnonymous reports whether Docker has made up a volume's name.
func isAnonymous(volume string) bool {
	return len(volume) == 64 && strings.Trim(volume, "0123456789abcdef") == ""
}
