package outagelog

import (
	"slices"

	"weft/internal/event"
	"weft/mesh"
)

// Unlike the log, the events include every outage that counts, because they have limits of their own. A replica has
// none here: its host records what happens to it.

// recordBeginning records that a subject is down. host is that of the outage's cause.
func (l *Logger) recordBeginning(s subject, o *outage, host mesh.Host) {
	switch s.kind {
	case kindHost:
		change := host.Record.Change(event.HostFail)
		if o.services != "" {
			change.Detail = "lost " + o.services
		}
		change.Record(l.opts.Log)
	case kindService:
		l.recordService(event.ServiceLost, l.serviceOf(s), "no healthy replica")
	}
}

// recordEnd records that a subject is up again.
func (l *Logger) recordEnd(s subject, host mesh.Host) {
	switch s.kind {
	case kindHost: // the mesh reports this too, but may have done so before the failure was recorded
		host.Record.Change(event.HostReturn).Record(l.opts.Log)
	case kindService:
		l.recordService(event.ServiceReturn, l.serviceOf(s), "")
	}
}

// recordEarlierReturns records the return of services whose outages began under an earlier router, as before a reboot.
func (l *Logger) recordEarlierReturns() {
	l.lostEarlier = slices.DeleteFunc(l.lostEarlier, func(service string) bool {
		isBack := slices.ContainsFunc(l.names.Find(service).Workloads(), isServing)
		if isBack {
			l.recordService(event.ServiceReturn, service, "")
		}
		return isBack
	})
}

func (l *Logger) recordService(code, name, detail string) {
	event.Change{Code: code, Name: name, Detail: detail, Subject: "service " + name}.Record(l.opts.Log)
}
