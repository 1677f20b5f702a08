package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"weft/api/routerclient"
	"weft/internal/textinput"
	"weft/mesh/secret"
)

// peerArgs holds the parsed peer arguments. Each is host[:port], or a join token that contains endpoints.
type peerArgs struct {
	Targets []string // in argument order, with tokens expanded to their endpoints
	Hosts   []string // the targets that did not come from a token
	Tokens  []string // as typed
	Mesh    secret.MeshID
}

const tokenPrefix = "weft1-"

// parsePeers parses the peer arguments of launch, connect and forget, and drops duplicate targets.
func parsePeers(args []string) (peerArgs, error) {
	var peers peerArgs
	for _, arg := range args {
		// Remove the quotes and whitespace that come with pasted text.
		arg = textinput.Value(arg)
		if len(arg) >= len(tokenPrefix) && strings.EqualFold(arg[:len(tokenPrefix)], tokenPrefix) {
			if err := peers.addToken(arg); err != nil {
				return peerArgs{}, err
			}
			continue
		}

		if err := checkTarget(arg); err != nil {
			return peerArgs{}, err
		}
		peers.addTarget(arg)
		if !slices.Contains(peers.Hosts, arg) {
			peers.Hosts = append(peers.Hosts, arg)
		}
	}
	return peers, nil
}

func (p *peerArgs) addTarget(t string) {
	if !slices.Contains(p.Targets, t) {
		p.Targets = append(p.Targets, t)
	}
}

// addToken records a join token, and adds its endpoints to the targets. All tokens must be of one mesh.
func (p *peerArgs) addToken(text string) error {
	token, err := secret.ParseToken(text)
	if err != nil {
		return err
	}
	if len(p.Tokens) > 0 && token.Mesh != p.Mesh {
		return fmt.Errorf("the join tokens belong to two meshes, %v and %v", p.Mesh, token.Mesh)
	}

	p.Mesh = token.Mesh
	p.Tokens = append(p.Tokens, text)
	for _, e := range token.Endpoints {
		p.addTarget(e)
	}
	return nil
}

// checkTarget validates the syntax of host[:port]. It makes no DNS query.
func checkTarget(target string) error {
	if strings.Contains(target, "://") {
		return fmt.Errorf("peer %q is a URL; expected host[:port] or a join token", target)
	}
	// An address needs no port, and an IPv6 address may then be written with or without brackets.
	if isAddr(strings.TrimSuffix(strings.TrimPrefix(target, "["), "]")) {
		return nil
	}

	// Otherwise, a colon must separate a port.
	host := target
	if strings.Contains(target, ":") {
		h, port, err := net.SplitHostPort(target)
		if err != nil {
			return fmt.Errorf("peer %q is not host[:port]", target)
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return fmt.Errorf("peer %q: the port must be a number from 1 to 65535", target)
		}
		host = h
	}

	if isAddr(host) {
		return nil
	}

	// A DNS name has at most 253 bytes.
	if host == "" || len(host) > 253 || strings.ContainsFunc(host, notInHostname) {
		return fmt.Errorf("peer %q is neither host[:port] nor a join token", target)
	}
	return nil
}

// isAddr reports whether s is an IP address. It also checks the zone, for which netip accepts any text.
func isAddr(s string) bool {
	a, err := netip.ParseAddr(s)
	return err == nil && !strings.ContainsFunc(a.Zone(), notInHostname)
}

func notInHostname(r rune) bool {
	isLetter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
	isDigit := r >= '0' && r <= '9'
	return !isLetter && !isDigit && r != '-' && r != '_' && r != '.'
}

func newConnectCmd(a *app) *cobra.Command {
	var replace bool
	cmd := &cobra.Command{
		Use:   "connect [--replace] peer…",
		Short: "Connect to additional peers",
		Long: `Adds targets: peers that this host connects and reconnects to. A peer is host[:port].
The command waits up to 10 seconds for each peer, and reports why any of them did
not respond.

If this host was launched alone and has not allocated any address, it abandons its
own mesh and joins that of a peer with the same password.`,
		Example: `  weft connect 192.168.48.12
  weft connect --replace host2.example host3.example:6783`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && !replace {
				return usage(cmd, "weft connect takes one or more peers")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			peers, err := parsePeers(args)
			if err != nil {
				return usage(cmd, "%w", err)
			}

			// A token serves only as a list of addresses here. Its secret is not sent to the router.
			if err := a.checkSameMesh(cmd.Context(), peers); err != nil {
				return peers.withoutLoggedToken(err)
			}

			defer a.printIfSlow("weft: waiting for an answer\n")()
			req := routerclient.TargetsRequest{Targets: peers.nonNilTargets(), Replace: replace}
			err = a.connectTargets(cmd.Context(), req)
			return peers.withoutLoggedToken(err)
		},
	}

	cmd.Flags().BoolVar(&replace, "replace", false, "replace all existing targets")
	return a.addRunDirFlag(cmd)
}

func newForgetCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "forget peer…",
		Short: "Stop connecting to peers",
		Long: `Removes targets, which stops connection attempts to them. An established tunnel
stays up for as long as the peer is a member of the mesh.`,
		Example: "  weft forget 192.168.48.13",
		Args:    argCount(1, -1, "one or more peers"),
		RunE: func(cmd *cobra.Command, args []string) error {
			// The router may have stored an IPv6 zone that parsePeers refuses, so it judges those targets itself.
			hasZone := func(arg string) bool { return strings.Contains(arg, ":") && strings.Contains(arg, "%") }
			peers, err := parsePeers(slices.DeleteFunc(slices.Clone(args), hasZone))
			if err != nil {
				return usage(cmd, "%w", err)
			}
			for _, arg := range args {
				if hasZone(arg) {
					peers.addTarget(textinput.Value(arg))
				}
			}
			return peers.withoutLoggedToken(a.client().Forget(cmd.Context(), peers.nonNilTargets()))
		},
	}
	return a.addRunDirFlag(cmd)
}

// nonNilTargets never returns nil, which would be encoded as JSON null.
func (p peerArgs) nonNilTargets() []string { return append([]string{}, p.Targets...) }

// checkSameMesh rejects a token of another mesh, whose hosts would refuse the connection.
func (a *app) checkSameMesh(ctx context.Context, peers peerArgs) error {
	if len(peers.Tokens) == 0 {
		return nil
	}
	if len(peers.Targets) == 0 {
		return errors.New("the join token contains no address to connect to")
	}

	r, err := a.client().Report(ctx)
	if err != nil {
		return err
	}
	if r.Router.Mesh != peers.Mesh.String() {
		return fail("to move this host to the other mesh: weft reset, then weft launch --token-file - with that token",
			"the join token is for mesh %v, but this host is in mesh %s", peers.Mesh, r.Router.Mesh)
	}
	return nil
}
