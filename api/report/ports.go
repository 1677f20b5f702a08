package report

import (
	"slices"
	"strings"
)

// Ports lists the published ports and imports of all hosts.
type Ports struct {
	Ports []ForwardedPort `json:"Ports"` // this host's first
	Gaps  Gaps            `json:"Gaps,omitempty"`
}

// ForwardedPort is a row of `weft ports`.
type ForwardedPort struct {
	Host   string `json:"Host"` // as in Host.Name
	HostID string `json:"HostID"`
	Kind   string `json:"Kind"`  // PortPublished or PortImported
	State  string `json:"State"` // PortOpen, PortNoBackend or PortFailed; ReplicaUnknown if its host has not answered
	Forward
}

// The values of ForwardedPort.Kind and ForwardedPort.State.
const (
	PortPublished = "published"
	PortImported  = "import"

	PortOpen      = "open"       // it accepts connections; the target is not probed
	PortNoBackend = "no-backend" // see Forward.NoBackend
	PortFailed    = "failed"     // it cannot be opened, and a notice on its host says why
)

// Matches reports whether a word occurs in one of the row's columns.
func (p ForwardedPort) Matches(word string) bool { return anyContains(word, p.cells()...) }

func (p ForwardedPort) cells() []string {
	return []string{p.Host, p.Kind, p.At, p.To, p.Network, p.State}
}

// RenderPorts formats the table that `weft ports` prints.
func RenderPorts(ports Ports) string {
	rows := [][]string{{"HOST", "KIND", "PORT", "TARGET", "NETWORK", "STATE"}}
	for _, p := range ports.Ports {
		rows = append(rows, p.cells())
	}
	return renderRows(rows) + ports.Gaps.Footer()
}

// KnownImports returns the imports of the hosts that have not answered. DNS has their names, but not their ports.
func KnownImports(r Report, gaps Gaps) (imports []ForwardedPort) {
	if len(gaps) == 0 {
		return nil
	}
	for _, c := range Containers(r) {
		owner := OwnerOfKey(c.Container, "")
		i := slices.IndexFunc(gaps, func(gap Gap) bool { return gap.HostID == c.Host && gap.Reason != GapTruncated })
		if owner.Kind == OwnerImport && i >= 0 {
			forward := Forward{At: owner.Name, Network: strings.Join(c.Networks, ", ")}
			imports = append(imports, ForwardedPort{gaps[i].Host, c.Host, PortImported, ReplicaUnknown, forward})
		}
	}
	return imports
}
