package attach

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/event"
)

// change returns an event about the container. The router's own namespaces and reservations have none.
func (a *attachment) change(code, detail string) event.Change {
	if a.isOwn() || a.isReservation() {
		return event.Change{}
	}
	return event.Of(code, cmp.Or(a.Name, a.listedName, shortKey(a.Key)), detail)
}

// noun returns what the log calls the attachment.
func (a *attachment) noun() string {
	if a.isOwn() {
		return "internal namespace"
	}
	return "container"
}

// started returns the event of the container's start.
func (a *attachment) started() event.Change {
	detail := joinAddrs(a.addresses())
	if a.Access.Restricted() {
		detail += "; " + a.Access.summary()
	}
	return a.change(event.ContainerStart, detail)
}

// attachedAfter returns the event of an attach. previous is the container's earlier attachment, or nil.
func (a *attachment) attachedAfter(previous *attachment) event.Change {
	switch {
	case previous == nil || !previous.running:
		return a.started()
	case !slices.Equal(a.addresses(), previous.addresses()):
		return a.change(event.ContainerConnect, "now has "+a.started().Detail)
	}
	return a.rulesChanged(previous.Access, a.Access)
}

// rulesChanged returns the event of new access rules, if they differ.
func (a *attachment) rulesChanged(before, after Access) event.Change {
	if before.summary() == after.summary() {
		return event.Change{}
	}
	return a.change(event.RulesChange, after.summary()+" (was: "+before.summary()+")")
}

// logHealth logs a new result of the container's health check. previous is its last attachment in the same run.
func (a *attachment) logHealth(log *slog.Logger, previous *attachment) {
	switch {
	case a.Unhealthy && !previous.Unhealthy:
		a.change(event.ContainerUnhealthy, "").Info(log, "container fails its health check", a.logAttrs()...)
	case !a.Unhealthy && !a.Readiness.Pending && (previous.Unhealthy || previous.Readiness.Pending):
		a.change(event.ContainerHealthy, "").Info(log, "container passes its health check", a.logAttrs()...)
	}
}

// summary says what the rules admit.
func (a Access) summary() string {
	switch {
	case !a.Restricted():
		return "open to all"
	case a.Rules == "":
		return "closed to all"
	}
	return "allows " + a.Rules
}

func joinAddrs(addrs []netip.Addr) string { return strings.Trim(fmt.Sprint(addrs), "[]") }
