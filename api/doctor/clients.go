package doctor

import (
	"fmt"
	"slices"
	"strings"

	"weft/api/report"
)

// checkClients checks the WireGuard clients of a gateway. An offline client is no problem, since laptops sleep, unless
// none has ever connected and a firewall may be the reason. Suspended clients are notices.
func checkClients(f Facts) []Result {
	all := f.Report.Clients
	if len(all) == 0 {
		return nil
	}

	var neverConnected, disconnected []string
	for _, c := range all {
		switch {
		case c.State != report.ClientOffline:
		case c.LastHandshake.IsZero():
			neverConnected = append(neverConnected, c.Name)
		default:
			disconnected = append(disconnected, c.Name)
		}
	}

	anyConnected := slices.ContainsFunc(all, func(c report.Client) bool { return !c.LastHandshake.IsZero() })
	// Closing lists the firewalls that may drop packets to the WireGuard port.
	if !anyConnected && len(f.Closing) > 0 {
		var out []Result
		for _, c := range f.Closing {
			out = append(out, Bad("clients", "no client has connected yet, and "+c.Text, c.Try))
		}
		return out
	}

	text := report.CountClients(all)
	if len(neverConnected) > 0 {
		text += fmt.Sprintf("; no handshake yet from %s: the Endpoint line must lead to UDP port %d of this host",
			strings.Join(neverConnected, ", "), f.Report.Router.Port)
	}
	// WireGuard rejects handshakes from a client whose clock was set back, and the device does not report that.
	if len(disconnected) > 0 {
		text += fmt.Sprintf("; if %s cannot reconnect after a clock was set back, correct the client's clock, "+
			"or remove the client and add it again, which revokes its configuration file", abridgedList(disconnected))
	}
	return []Result{Good("clients", text)}
}
