package doctor

import (
	"fmt"
	"strings"

	"weft/internal/shell"
)

// NamesakeBridge is a bridge network that has the name of a weft network on other hosts. Deploy tools create such a
// bridge when the network is missing.
type NamesakeBridge struct {
	Container string // the one that was asked about
	OnMesh    bool   // it is on the mesh by other means, so the bridge may be intended
	Network   string
	Internal  bool        // the bridge was created with --internal
	Hosts     []string    // that have the weft network
	Members   []Reconnect // all containers on the bridge; empty: unknown, or too many to name
}

// Result describes the bridge, with the commands that replace it.
func (b NamesakeBridge) Result() Result {
	name := shell.Quote(b.Network)
	create := "docker network create -d weft --ipam-driver weft "
	if b.Internal {
		create += "--internal "
	}
	replace := "docker network rm " + name + " && " + create + name

	// If the containers are known, the hint is one command that also moves them.
	try := "disconnect all its containers, and connect them again with their aliases after: " + replace
	if len(b.Members) > 0 {
		var before, after []string
		for _, m := range b.Members {
			before, after = append(before, m.disconnectCommand()), append(after, m.connectCommand())
		}
		try = strings.Join(before, " && ") + " && " + replace + " && " + strings.Join(after, " && ")
	}

	// The bridge passes if the container is on the mesh anyway.
	return Result{
		Check: "networks",
		OK:    b.OnMesh,
		Text: fmt.Sprintf("%s is on the bridge %s, which is not connected to the weft network %[2]s of %s; "+
			"replacing the bridge drops its options, links and static IPs, and opens any ports that it bound to "+
			"one address", b.Container, b.Network, abridgedList(b.Hosts)),
		Try: try,
	}
}
