package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"weft/internal/shell"
	"weft/router"
)

// The variables that `weft env` sets. As in Weave Net, ORIG_DOCKER_HOST saves the previous DOCKER_HOST.
const (
	dockerHostVariable     = "DOCKER_HOST"
	origDockerHostVariable = "ORIG_DOCKER_HOST"
)

func newEnvCmd(a *app) *cobra.Command {
	var restore bool
	cmd := &cobra.Command{
		Use:   "env [--restore] [--json]",
		Short: "Print shell commands that select weft's Docker API proxy",
		Long: `Prints shell commands that set DOCKER_HOST to weft's Docker API proxy. After you
evaluate them, docker run attaches containers without --network to the mesh.
With --restore, the commands restore the previous DOCKER_HOST.`,
		Example: `  eval $(weft env)
  docker run -d --name web nginx
  eval $(weft env --restore)`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			host, err := a.proxyHost()
			if err != nil {
				return err
			}

			// If the proxy is already selected, the value to restore is the one that an earlier `weft env` has saved.
			original := os.Getenv(dockerHostVariable)
			inUse := original == host
			if inUse {
				original = os.Getenv(origDockerHostVariable)
			}

			switch {
			case !restore:
				if err := checkProxyReachable(cmd.Context(), host); err != nil {
					return err
				}
				return a.printDockerEnv(host, original)
			case inUse:
				return a.printDockerEnv(original, "")
			}

			// With --restore, there is nothing to print unless the proxy is selected.
			return nil
		},
	}

	cmd.Flags().BoolVar(&restore, "restore", false, "print commands that restore the previous DOCKER_HOST")
	return a.addCommonFlags(cmd)
}

func newConfigCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "config [--json]",
		Short:   "Print the docker flag that selects weft's Docker API proxy",
		Example: "  docker $(weft config) run -d --name web nginx",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			host, err := a.proxyHost()
			if err == nil {
				err = checkProxyReachable(cmd.Context(), host)
			}
			if err != nil {
				return err
			}

			args := []string{"-H=" + host}
			return a.printWords(map[string][]string{"args": args}, args)
		},
	}
	return a.addCommonFlags(cmd)
}

// proxyHost returns the address of the Docker API proxy, in the format of DOCKER_HOST.
func (a *app) proxyHost() (string, error) {
	path, err := filepath.Abs(router.ProxySocket(a.runDir))
	return "unix://" + path, err
}

// checkProxyReachable returns an error if the current user cannot connect to the proxy at host.
func checkProxyReachable(ctx context.Context, host string) error {
	path := strings.TrimPrefix(host, "unix://")
	c, err := new(net.Dialer).DialContext(ctx, "unix", path)
	switch {
	case err == nil:
		return c.Close()
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fail("weft set --proxy --plugin",
			"the Docker API proxy is not running at %s", path)
	case errors.Is(err, fs.ErrPermission):
		return fail("use sudo, or join the group that owns the Docker socket, which amounts to root access",
			"permission denied for the Docker API")
	}
	return fmt.Errorf("connect to the Docker API proxy: %w", err)
}

// printDockerEnv prints the shell commands that set DOCKER_HOST to host, and ORIG_DOCKER_HOST to original. An empty
// value unsets its variable.
func (a *app) printDockerEnv(host, original string) error {
	if a.asJSON {
		return a.printJSON(map[string]string{dockerHostVariable: host, origDockerHostVariable: original})
	}

	var set, unset []string
	for _, v := range []struct{ name, value string }{{dockerHostVariable, host}, {origDockerHostVariable, original}} {
		if v.value == "" {
			unset = append(unset, v.name)
		} else {
			set = append(set, v.name+"="+shell.Quote(v.value))
		}
	}

	var commands []string
	if len(set) > 0 {
		commands = append(commands, "export "+strings.Join(set, " "))
	}
	if len(unset) > 0 {
		commands = append(commands, "unset "+strings.Join(unset, " "))
	}
	return a.println(strings.Join(commands, "; "))
}
