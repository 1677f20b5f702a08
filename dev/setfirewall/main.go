// Command setfirewall configures its network namespace with package host, as a JSON request on standard input says.
//
// It exists for its tests, which check that the firewall treats every packet as that of an earlier commit does. They
// build this file in that commit's tree, so it may use only the API that both have.
package main

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"os"

	"weft/host"
	"weft/internal/dualstack"
)

type request struct {
	Config   host.Config
	Services []host.Service
	IPv6     netip.Addr // in the mesh's /96, because Config.IPv6 has no JSON form; invalid: no IPv6
	Stop     bool       // do what `weft stop` does, and ignore the other fields
}

func (r request) apply() error {
	h := host.New(slog.New(slog.DiscardHandler))
	if r.Stop {
		return h.Stop()
	}

	if r.IPv6.IsValid() {
		r.Config.IPv6 = dualstack.RangeOf(r.IPv6)
	}
	if err := h.SetServices(r.Services); err != nil {
		return err
	}
	return h.Apply(r.Config)
}

func main() {
	var r request
	err := json.NewDecoder(os.Stdin).Decode(&r)
	if err == nil {
		err = r.apply()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "setfirewall:", err)
		os.Exit(1)
	}
}
