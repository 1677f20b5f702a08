package expose

import (
	"fmt"
	"maps"
	"slices"

	"weft/internal/abridge"
	"weft/internal/event"
)

// logChanges logs the ports and imports that a request has added or removed, and whether it has exposed or hidden the
// host.
func (e *Exposer) logChanges(before, after settings) {
	published, imported := before.portsMissingFrom(after)
	e.logPorts(event.PortHide, "port no longer published", published)
	e.logPorts(event.ImportRemove, "port no longer imported", imported)

	published, imported = after.portsMissingFrom(before)
	e.logPorts(event.PortPublish, "port published", published)
	e.logPorts(event.ImportAdd, "port imported", imported)

	if before.Host == nil && after.Host != nil {
		event.Of(event.HostExpose, after.Host.Name, "").Info(e.opts.Log, "this host now has a mesh address")
	} else if before.Host != nil && after.Host == nil {
		event.Of(event.HostHide, before.Host.Name, "").Info(e.opts.Log, "this host no longer has a mesh address")
	}
}

// logPorts writes one line for each name, because a range may have hundreds of ports.
func (e *Exposer) logPorts(code, message string, byName map[string][]string) {
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		ports := abridge.List(byName[name], 4, " and ")
		event.Of(code, name, ports).Info(e.opts.Log, message, "name", name, "ports", ports)
	}
}

// portsMissingFrom describes the published and the imported ports that other lacks, by their name on the mesh.
func (s settings) portsMissingFrom(other settings) (published, imported map[string][]string) {
	published, imported = map[string][]string{}, map[string][]string{}
	inOther := other.forwardSet()
	for _, p := range s.Published {
		if !inOther[p.forwardSpec()] {
			published[p.Name] = append(published[p.Name], fmt.Sprintf("%s to %s:%d", p.hostPort(), p.Name, p.Port))
		}
	}
	for _, i := range s.Imported {
		if !inOther[i.forwardSpec()] {
			name := i.qualifiedName()
			imported[name] = append(imported[name], i.meshPort()+" to "+i.To)
		}
	}
	return published, imported
}
