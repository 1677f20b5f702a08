package explain

import (
	"weft/internal/nicknames"
	"weft/mesh"
	"weft/peer"
)

// hostName names a host in a message: by its nickname, and also by its ID if the nickname does not identify it.
func hostName(st *mesh.State, id peer.ID) string {
	if name := st.CLINamer()(id); name != id.String() {
		return name
	}
	h, _ := st.Host(id)
	return nicknames.Label(id.String(), h.Record.Nickname)
}

// hostArgument names a host in a field of a result, from which scripts pass it to a command.
func hostArgument(st *mesh.State, id peer.ID) string { return st.CLINamer()(id) }

// doctorCommand is the command that examines a host.
func doctorCommand(st *mesh.State, id peer.ID) string { return "weft doctor " + hostArgument(st, id) }

// hostWithID returns the host that a name record or a report refers to, or the zero Host.
func hostWithID(st *mesh.State, text string) mesh.Host {
	id, _ := peer.ParseID(text)
	h, _ := st.Host(id)
	return h
}

// describeAbsence says that another host is or may be down. It returns "" if the host is known to carry traffic.
func describeAbsence(st *mesh.State, h mesh.Host) string {
	switch {
	case h.Self, h.ID.IsZero(), h.Liveness == mesh.Alive, h.RouterDown:
		return ""
	// This router has not heard from the host since its own start. Tunnels and containers work without a router.
	case h.Liveness == mesh.Unseen:
		return hostName(st, h.ID) + " is down, or only its router is"
	case h.Liveness == mesh.Stopped:
		return hostName(st, h.ID) + " is off, or has stopped weft"
	}
	return hostName(st, h.ID) + " is down or unreachable"
}
