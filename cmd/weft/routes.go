package main

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"weft/api"
	"weft/router/doctor"
)

// routeRequest is the body of POST /routes and POST /routes/withdraw.
type routeRequest struct {
	Prefixes []string `json:"prefixes"`
	Networks []string `json:"networks,omitempty"`
}

// orRoutes returns a function that sends in to path if --route is given, and otherwise calls run.
func orRoutes(
	a *app, path string, in *routeRequest, run func(*cobra.Command, []string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		given := cmd.Flags().Changed
		if !given("route") {
			if given("network") {
				return usageHint(cmd, "to give this host an address on a network, pass net:NETWORK",
					"--network requires --route")
			}
			return run(cmd, args)
		}
		if len(args) > 0 {
			return usageHint(cmd, "separate several prefixes or networks with commas",
				"--route cannot be combined with the address %q", args[0])
		}
		others := []string{"fqdn", "masquerade", "without-masquerade", "publish", "import", "proxy-protocol"}
		for _, name := range others {
			if given(name) {
				return usage(cmd, "--route cannot be combined with --%s: run two commands", name)
			}
		}
		if given("network") && len(in.Networks) == 0 {
			return usage(cmd, "--network is empty")
		}
		var raw json.RawMessage
		err := a.client().Do(cmd.Context(), "POST", path, in, &raw)
		if api.CodeOf(err) == api.CodeUnknownOperation {
			return fail(doctor.Restart, "the running router is from an earlier release that does not support routes")
		}
		if err != nil {
			return err
		}
		return a.printRoutes(raw)
	}
}

// checkAcceptRoutes explains why a prefix after --accept-routes and a space was taken for a peer.
func checkAcceptRoutes(cmd *cobra.Command, peers []string) error {
	for _, p := range peers {
		if cmd.Flags().Changed("accept-routes") && isPrefixList(p) {
			return fmt.Errorf("the value of --accept-routes needs an equals sign: --accept-routes=%s", p)
		}
	}
	return nil
}

func isPrefixList(s string) bool {
	first, _, _ := strings.Cut(strings.TrimPrefix(s, "private,"), ",")
	_, err := netip.ParsePrefix(first)
	return err == nil || s == "private"
}

func (a *app) printRoutes(raw json.RawMessage) error {
	a.warn(raw)
	if a.asJSON {
		return a.printJSON(raw)
	}
	var out struct {
		Routes []string `json:"routes"`
	}
	if err := json.Unmarshal(raw, &out); err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	return a.printWords(out.Routes)
}
