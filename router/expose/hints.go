package expose

import (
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
