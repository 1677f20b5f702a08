package integration

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// modelRule is a rule as text, and its meaning, written independently of the router's parser.
type modelRule struct {
	text   string
	source func(*workload) bool
	port   func(network string, port int) bool
}

// accessModel generates rules for some workloads, and knows their names.
type accessModel struct {
	*rand.Rand
	all   []*workload
	names map[string][]*workload
	ipv6  netip.Prefix
}

var modelPorts = []int{7000, 7001, 7002}

func (m *accessModel) workload() *workload { return m.all[m.IntN(len(m.all))] }

func (m *accessModel) rule() (rule modelRule) {
	var parts []string
	switch kind := m.IntN(8); {
	case kind == 0:
		parts, rule.source = []string{"*"}, func(*workload) bool { return true }
	case kind < 3:
		block := netip.PrefixFrom(netip.MustParseAddr(m.workload().addr), []int{13, 30, 31, 32}[m.IntN(4)]).Masked()
		parts, rule.source = []string{block.String()}, func(w *workload) bool { return block.Contains(netip.MustParseAddr(w.addr)) }
	default:
		name := []string{m.workload().Name(), m.workload().Name(), "group", "group", "absent"}[m.IntN(5)]
		parts = []string{name + []string{"", ".weft.local"}[m.IntN(2)]}
		rule.source = func(w *workload) bool { return slices.Contains(m.names[name], w) }
	}

	first, last, only := 0, 65535, ""
	if kind := m.IntN(5); kind > 0 {
		first, only = modelPorts[0]-1+m.IntN(4), "tcp"
		last, parts = first, append(parts, ":", strconv.Itoa(first))
		if kind > 2 {
			last += m.IntN(3)
			parts = append(parts, "-", strconv.Itoa(last))
		}
	}
	if network := []string{"", "", "tcp", "udp", "udp"}[m.IntN(5)]; network != "" {
		only, parts = network, append(parts, "/", network)
	}
	rule.port = func(network string, port int) bool {
		return cmp.Or(only, network) == network && first <= port && port <= last
	}

	rule.text = strings.Join(parts, []string{"", "", " "}[m.IntN(3)])
	if m.IntN(3) == 0 {
		rule.text = strings.ToUpper(rule.text)
	}
	return rule
}

// attempts returns every connection between the workloads, with the result that the rules imply. Each IPv4 connection
// is followed by the same over IPv6.
func (m *accessModel) attempts(rules map[*workload][]modelRule) (all []attempt) {
	for _, to := range m.all {
		list, guarded := rules[to]
		for _, from := range m.all {
			for _, port := range modelPorts {
				for _, network := range []string{"tcp", "udp"} {
					allows := func(r modelRule) bool { return r.source(from) && r.port(network, port) }
					for _, addr := range []string{to.addr, to.overIPv6(m.ipv6).addr} {
						if from != to {
							target := net.JoinHostPort(addr, strconv.Itoa(port))
							all = append(all, attempt{from, network, target, !guarded || slices.ContainsFunc(list, allows)})
						}
					}
				}
			}
		}
	}
	return all
}

// TestAccessProperty compares random rules with real connections, in both families, among five workloads on two hosts,
// and with the verdicts of `weft doctor`. WEFT_SEED and WEFT_SIZE choose other and longer runs.
//
//weft:stage kernel-access
func TestAccessProperty(t *testing.T) {
	netlab.Require(t, "busybox", "dig")
	seed, rounds := testenv.Seeds(t, 1)[0], testenv.Size(t, 10)
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	ipv6 := launchDualStack(t, hs)
	model := &accessModel{Rand: rand.New(rand.NewPCG(seed, 0)), names: map[string][]*workload{}, ipv6: ipv6}
	for i := range 5 {
		w := attachWorkload(t, hs[i%2], fmt.Sprint("w", i))
		w.servesPorts(t, modelPorts...)
		model.all, model.names[w.Name()] = append(model.all, w), []*workload{w}
	}

	rules := map[*workload][]modelRule{}
	for round := range rounds {
		what := fmt.Sprintf("seed %d, round %d", seed, round)
		// The last workload never has rules.
		for _, w := range model.all[:4] {
			rules[w] = nil
			var texts []string
			for range model.IntN(6) {
				r := model.rule()
				rules[w], texts = append(rules[w], r), append(texts, r.text)
			}
			do(t, w.host, "attach", "--allow", strings.Join(texts, ","), w.container)
			what += fmt.Sprintf("\n%s (%s): %q", w.Name(), w.addr, texts)
		}

		attempts := model.attempts(rules)
		holds(t, what, attempts...)
		for range 3 {
			a := attempts[2*model.IntN(len(attempts)/2)]
			explains(t, model.workload().host, a.from.Name(), a.to+"/"+a.network, a.allowed, "")
		}

		w := model.workload()
		verb := "dns-add"
		if at := slices.Index(model.names["group"], w); at >= 0 {
			model.names["group"], verb = slices.Delete(model.names["group"], at, at+1), "dns-remove"
		} else {
			model.names["group"] = append(model.names["group"], w)
		}
		do(t, w.host, verb, w.container, "-h", "group.weft.local")
		var group []string
		for _, member := range model.names["group"] {
			group = append(group, member.addr)
		}
		// The next round needs up-to-date names.
		for _, h := range hs {
			resolves(t, h, 20*time.Second, "group.weft.local", group...)
		}
		settles(t, what+"\nafter "+verb+" of group for "+w.Name(), model.attempts(rules)...)
	}
}
