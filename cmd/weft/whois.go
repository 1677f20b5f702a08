package main

import (
	"github.com/spf13/cobra"

	"weft/api/routerclient"
)

func newWhoisCmd(a *app) *cobra.Command {
	return a.addCommonFlags(&cobra.Command{
		Use:   "whois address [--json]",
		Short: "Name the owner, host and network of an address",
		Long: `Names what has an address now, such as one from a server's log. KIND is one of:

  container    a container, pod or namespace, running or not
  published    the clients of that host's published ports
  import       a service of 'weft expose --import'
  client       a WireGuard client, whose gateway is that host
  virtual-ip   a load-balanced name, as that host's containers see it
  host         the host itself
  name         a static name, which that host has added
  reservation  an address that was allocated through the API
  unknown      the address is in the range of a host that has not answered

For 192.175.48.200, the address of public clients, it lists the publishing hosts.
It fails if it finds no owner.`,
		Example: `  weft whois 10.32.0.7
  weft whois '[::ffff:10.32.0.7]:41234'`,
		Args: argCount(1, 1, "one address"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.printListing(cmd.Context(), routerclient.Whois(args[0]))
		},
	})
}
