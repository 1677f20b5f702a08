// Package event lets a component report a change for `weft events` with the same call that logs it:
//
//	event.Of(event.ClientRemove, name, "").Info(log, "client removed", "name", name)
//
// The router's logger carries the [Recorder], so a component needs no other dependency. An event does not depend on the
// log level. Unlike the log, it is shown to other hosts, so it gets none of the line's attributes.
package event

import "log/slog"

// The codes of events. Scripts rely on them, and docs/operations.md lists them.
const (
	ContainerStart      = "container-start"
	ContainerStop       = "container-stop"
	ContainerRemove     = "container-remove"
	ContainerHealthy    = "container-healthy"
	ContainerUnhealthy  = "container-unhealthy"
	ContainerConnect    = "container-connect"
	ContainerDisconnect = "container-disconnect"

	ServiceLost   = "service-lost"
	ServiceReturn = "service-return"
	HomeChange    = "home-change"

	RulesChange    = "rules-change"
	PortPublish    = "port-publish"
	PortHide       = "port-hide"
	ImportAdd      = "import-add"
	ImportRemove   = "import-remove"
	RouteAdd       = "route-add"
	RouteRemove    = "route-remove"
	ClientAdd      = "client-add"
	ClientRemove   = "client-remove"
	SettingsChange = "settings-change"

	HostExpose  = "host-expose"
	HostHide    = "host-hide"
	HostJoin    = "host-join"
	HostFail    = "host-fail"
	HostStop    = "host-stop"
	HostReturn  = "host-return"
	HostLeave   = "host-leave"
	HostRemove  = "host-remove"
	HostVersion = "host-version"
)

// Change is something that has just happened. It must contain no secret, and no WireGuard client's key or endpoint.
// The zero value records nothing.
type Change struct {
	Code   string
	Name   string // of the container, service, client or host
	Detail string
	// Subject is set for a change that other hosts may see too, and is the same on all of them. Their reports are then
	// listed once.
	Subject string
	// After, if set, lists the codes of the changes that this one reverses. It is then recorded only if one of them has
	// been, and has not been reversed since. So a new router can report what it finds, without inventing a change.
	After []string
}

// Of returns a change that only this host sees.
func Of(code, name, detail string) Change { return Change{Code: code, Name: name, Detail: detail} }

// Recorder is a log handler that also keeps changes. Package router/events implements it. A logger that is derived with
// With or WithGroup loses it.
type Recorder interface {
	// Record never waits for I/O, and may be called with any lock held.
	Record(Change)
}

// Record records the change without a log line. It does nothing unless the logger's handler is a Recorder.
func (c Change) Record(log *slog.Logger) {
	if recorder, ok := log.Handler().(Recorder); ok && c.Code != "" {
		recorder.Record(c)
	}
}

// Info records the change, and logs a line about it.
func (c Change) Info(log *slog.Logger, message string, attrs ...any) {
	c.Record(log)
	log.Info(message, attrs...)
}
