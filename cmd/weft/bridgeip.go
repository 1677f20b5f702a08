package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"weft/cmd/weft/internal/settings"
	"weft/docker"
)

func newDockerBridgeIPCmd(a *app) *cobra.Command {
	var dockerAPI string
	cmd := &cobra.Command{
		Use:   "docker-bridge-ip [--json]",
		Short: "Print the address of Docker's default bridge",
		Long: `Prints the IPv4 address of Docker's default bridge, for scripts written for Weave Net.
weft's DNS server answers there too. New scripts should use weft dns-args, whose
address is the same on every host. This command needs Docker, but no router.`,
		Example: "  docker run --dns $(weft docker-bridge-ip) -d --name web nginx",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := settings.CheckDockerAPI(dockerAPI); err != nil {
				return err
			}

			// This command takes only the directories from the settings file automatically, so look up the address
			// there.
			inFile, _ := a.layers.File.Value("docker-api")
			client, err := docker.New(docker.Options{Host: cmp.Or(dockerAPI, inFile)})
			if err != nil {
				return err
			}
			defer client.Close()

			ctx, cancel := context.WithTimeout(cmd.Context(), responseTimeout)
			defer cancel()
			addr, err := client.BridgeAddr(ctx)
			switch {
			case err != nil:
				return fail("check that Docker runs and that you may use its socket, or set --docker-api", "%v", err)
			case !addr.IsValid():
				return fail("weft dns-args prints a DNS server that needs no bridge", "Docker has no default bridge")
			}
			return a.printResult(map[string]string{"address": addr.String()}, addr.String())
		},
	}

	cmd.Flags().StringVar(&dockerAPI, "docker-api", "", "`address` of the Docker API (default: DOCKER_HOST)")
	return a.addCommonFlags(cmd)
}
