package doctor

import (
	"maps"
	"slices"
	"strings"

	"weft/internal/shell"
)

// Reconnect describes how to connect a container to a Docker network again. Docker forgets an endpoint's settings on
// a disconnect, so the command has to repeat them.
type Reconnect struct {
	Network   string
	Container string
	IP        string            // the static IP, or a placeholder for one; empty: none
	Aliases   []string          // from --alias
	Options   map[string]string // from --driver-opt
}

// Command returns the shell command that disconnects the container and connects it again.
func (r Reconnect) Command() string { return r.disconnectCommand() + " && " + r.connectCommand() }

func (r Reconnect) quotedArgs() string {
	return shell.Quote(r.Network) + " " + shell.Quote(r.Container)
}

func (r Reconnect) disconnectCommand() string { return "docker network disconnect " + r.quotedArgs() }

func (r Reconnect) connectCommand() string {
	flags := ""
	if r.IP != "" {
		flags = "--ip " + r.IP + " "
	}
	for _, alias := range r.Aliases {
		flags += "--alias " + shell.Quote(alias) + " "
	}

	for _, name := range slices.Sorted(maps.Keys(r.Options)) {
		option := name + "=" + r.Options[name]
		// Docker parses the flag as CSV.
		if strings.ContainsAny(option, `,"`) {
			option = `"` + strings.ReplaceAll(option, `"`, `""`) + `"`
		}
		flags += "--driver-opt " + shell.Quote(option) + " "
	}
	return "docker network connect " + flags + r.quotedArgs()
}
