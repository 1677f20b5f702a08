package doctor

import (
	"fmt"
	"slices"
	"strings"

	"weft/router/report"
)

// checkClients checks the WireGuard clients of a gateway. An offline client is no problem, since laptops sleep, unless none
// has ever connected and a firewall may be the reason. Suspended clients are notices.
func checkClients(f Facts) []Result {
	all := f.Report.Clients
	if len(all) == 0 {
		return nil
	}

	var never, left []string
	for _, c := range all {
		switch {
		case c.State != report.ClientOffline:
		case c.LastHandshake.IsZero():
			never = append(never, c.Name)
		default:
			left = append(left, c.Name)
		}
	}

	reached := slices.ContainsFunc(all, func(c report.Client) bool { return !c.LastHandshake.IsZero() })
	if !reached && len(f.Closing) > 0 {
		var out []Result
		for _, c := range f.Closing {
			out = append(out, bad("clients", "no client has connected yet, and "+c.Text, c.Try))
		}
		return out
	}

	text := report.CountClients(all)
	if len(never) > 0 {
		text += fmt.Sprintf("; no handshake yet from %s: the Endpoint line must lead to UDP port %d of this host",
			strings.Join(never, ", "), f.Report.Router.Port)
	}
	// The device does not report the handshakes that it rejects.
	if len(left) > 0 {
		text += fmt.Sprintf("; if %s cannot reconnect after a clock was set back, correct the client's clock, "+
			"or remove the client and add it again, which revokes its configuration file", abridgedList(left))
	}
	return []Result{good("clients", text)}
}
