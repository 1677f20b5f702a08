package names

import (
	"maps"
	"time"

	"weft/router/payload"
)

// A host announces a container as unhealthy while it starts and stops, just as when its health check fails. A grace
// period tells these apart by their duration. It is only for display, and never affects an answer.

const (
	// stopGrace is how long a planned stop may take. Docker gives a container 10 s by default.
	stopGrace = 15 * time.Second
	// startGrace is how long a planned start may take. Docker runs the first health check after 30 s by default.
	startGrace = time.Minute
	// graceMemory is how long a start is remembered after which the container has never become healthy.
	graceMemory = 10 * time.Minute
)

// grace is the period in which a container may be unhealthy without having failed.
type grace struct {
	ends    time.Time
	isStart bool
}

// updateGrace notes that a container has just gained or lost its mark of being unhealthy. That mark is announced before
// the container's addresses, and withdrawn after them. The marks in a replayed oplog have an unknown age, and get no
// grace period.
func (h *zoneHost) updateGrace(container string, unhealthy bool) {
	runs := false
	for k := range h.records {
		runs = runs || (k.Container == container && k.Type == payload.TypeAddr)
	}

	now := time.Now()
	maps.DeleteFunc(h.graces, func(_ string, g grace) bool { return now.Sub(g.ends) > graceMemory })

	switch {
	case runs && unhealthy:
		h.graces[container] = grace{ends: now.Add(stopGrace)}
	case !runs && h.graces[container].isStart:
		// The container has exited before it became healthy. A crash loop must not renew its grace period.
	case unhealthy:
		h.graces[container] = grace{ends: now.Add(startGrace), isStart: true}
	default:
		delete(h.graces, container)
	}
}
