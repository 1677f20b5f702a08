package foreign

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// DOCKER-USER filters the traffic from the mesh to a gateway's LAN. So if that chain ends in an unconditional drop, the
// administrator must admit each route.

// nftRouteObstacles is routeObstacles for iptables-nft.
func nftRouteObstacles(m Mesh) ([]Obstacle, error) {
	if len(m.Routes) == 0 {
		return nil, nil
	}
	table := newNFTTable(nft.NewConn(), &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"})
	found := routeObstacles(m, "iptables", table.tracer, !m.ExemptsReplies)
	return found, table.err
}

// routeObstacles returns an obstacle for each route that reaches an unconditional drop in DOCKER-USER. Its command
// inserts a rule directly before that drop, so that the administrator's other drops still apply, and with replies set a
// second one for the replies.
func routeObstacles(m Mesh, program string, tracerOf func(packet) *tracer, replies bool) (out []Obstacle) {
	for _, route := range m.Routes {
		position := m.finalDropOf(route, tracerOf)
		if position == 0 {
			continue
		}
		insert := fmt.Sprintf("%s -I %s %d", program, DockerUser, position)
		command := fmt.Sprintf("%s -i %s+ -d %v -j RETURN", insert, linkname.Prefix, route)
		if replies {
			command += fmt.Sprintf(" && %s -s %v -o %s+ -m conntrack --ctstate RELATED,ESTABLISHED -j RETURN",
				insert, route, linkname.Prefix)
		}
		out = append(out, Obstacle{
			What:    fmt.Sprintf("the final drop in chain %s of %s (route to %v)", DockerUser, program, route),
			Command: command,
		})
	}
	return out
}

// finalDropOf returns the number of the unconditional drop that a route's traffic reaches by every exit, or 0.
func (m Mesh) finalDropOf(route netip.Prefix, tracerOf func(packet) *tracer) (position int) {
	for _, exit := range m.Exits {
		position = finalDrop(tracerOf(packet{
			in:     linkname.Tunnel,
			out:    exit,
			source: m.IPv4,
			dest:   route,
			proto:  unix.IPPROTO_TCP,
			port:   anyService,
		}))
		if position == 0 {
			break
		}
	}
	return position
}

// finalDrop returns the number of the first unconditional drop in DOCKER-USER, or 0 if the packet is decided earlier. A
// rule that names weft's interfaces and admits only some of the traffic counts too: that is a deliberate filter.
func finalDrop(t *tracer) int {
	entersChain := func(s step) bool { return s.chain == DockerUser }
	if !slices.ContainsFunc(t.steps("FORWARD"), entersChain) {
		return 0
	}
	all := t.steps(DockerUser)
	at := slices.IndexFunc(all, func(s step) bool { return s.unconditional && s.effect == refuses })
	if at < 0 {
		return 0
	}
	effectOf := func(rules int) effect {
		lenient := tracer{steps: func(chain string) []step {
			steps := t.steps(chain)
			for i, s := range steps {
				steps[i].presumed = s.namesWeft && s.applies == maybe
			}
			if chain == DockerUser {
				return steps[:rules]
			}
			return steps
		}}
		return lenient.usualEffect(DockerUser, 0)
	}
	if effectOf(at) == refuses || effectOf(at+1) != refuses {
		return 0
	}
	return at + 1
}
