package report

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"weft/internal/abridge"
)

// Audit lists the clients of a host's containers that have one name, no rules and the label weft.audit.
type Audit struct {
	Name     string          `json:"Name"`
	Networks []string        `json:"Networks"`
	Since    time.Time       `json:"Since"` // earlier clients are missing; a restart of the router resets it
	Clients  []AuditedClient `json:"Clients"`
	// Incomplete means that there were too many connections to record, so Label is empty.
	Incomplete bool     `json:"Incomplete"`
	Label      string   `json:"Label,omitempty"`   // the label weft.allow that admits the clients
	Caveats    []string `json:"Caveats,omitempty"` // how Label differs from Clients

	Host   string `json:"Host,omitempty"` // as in Host.Name
	HostID string `json:"HostID,omitempty"`
}

// AuditedClient is a source that has connected to an audited container with one protocol.
type AuditedClient struct {
	Source   string    `json:"Source"` // a name as an access rule has it, or else an address
	Protocol string    `json:"Protocol"`
	Ports    []uint16  `json:"Ports,omitempty"` // only the first 17
	Last     time.Time `json:"Last"`
}

// renderAudit returns an audit's part of `weft denied`. The label comes last, so that the caveats are read first.
func renderAudit(a Audit, now time.Time) string {
	text := fmt.Sprintf("%s on %s is open to %s. Its clients since %s (a job that ran only earlier is missing):\n",
		OneLine(a.Name), OneLine(a.Host), OneLine(strings.Join(a.Networks, " and ")),
		a.Since.Local().Format("2006-01-02 15:04 MST"))

	rows := [][]string{{"  CLIENT", "PROTOCOL", "PORTS", "LAST"}}
	for _, c := range a.Clients {
		var ports []string
		for _, port := range c.Ports {
			ports = append(ports, fmt.Sprint(port))
		}
		portList := cmp.Or(abridge.List(ports, 4, " and at least "), "-")
		rows = append(rows, []string{"  " + c.Source, c.Protocol, portList, roughDuration(now.Sub(c.Last)) + " ago"})
	}
	text += renderRows(rows)

	for _, caveat := range a.Caveats {
		text += "  check: " + OneLine(caveat) + "\n"
	}

	switch {
	case a.Incomplete:
		return text + "  No label is suggested, because there were too many connections to record.\n"
	case a.Label == "":
		return text + "  No label is suggested, because no named client has connected to a port.\n"
	}
	text += "  Multicast and broadcast are not audited, and a container with rules receives neither.\n"
	text += "  The probes of `weft doctor` count as clients.\n"
	return text + fmt.Sprintf("  %s: %s\n", OneLine(a.Name), a.Label)
}
