package expose

import (
	"net"
	"slices"

	"weft/api/routerclient"
)

// Hints returns what a user must know after Expose has applied the request. Many servers trust by default the address
// that they see in place of a forwarded port's clients.
func Hints(r routerclient.ExposeRequest) (hints []string) {
	if r.DNS {
		hints = append(hints, "a service that needs mesh names to start, such as nginx, fails at boot unless it waits "+
			"for them: see docs/expose.md#start-a-service-at-boot")
	}
	if r.ProxyProtocol == "" && slices.ContainsFunc(r.Publish, admitsOtherMachines) {
		hints = append(hints, "the backend sees every client as one private address, so it must not trust its "+
			"network: see docs/expose.md#what-servers-see")
	}
	if slices.ContainsFunc(r.Import, dialsLoopback) {
		hints = append(hints, "the server sees every container as localhost, so it must not trust localhost: "+
			"see docs/expose.md#what-servers-see")
	}
	return hints
}

// admitsOtherMachines reports whether an argument of --publish listens on more than loopback.
func admitsOtherMachines(text string) bool {
	p, err := parsePublication(text)
	if err != nil {
		return false
	}
	addr, _ := splitListen(p.Listen)
	return !addr.IsLoopback()
}

// dialsLoopback reports whether an argument of --import reaches its server over loopback.
func dialsLoopback(text string) bool {
	i, err := parseImported(text)
	if err != nil {
		return false
	}
	server, _, _ := net.SplitHostPort(i.To)
	// Without the host's addresses, only loopback counts as local.
	return len(portGraph{}.localAddrs(server)) > 0
}
