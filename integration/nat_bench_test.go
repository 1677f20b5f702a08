package integration

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// kinds are the types of network that a host can be in. All but the first are behind a NAT.
var kinds = []struct{ name, nat, more string }{
	{"public", "", ""},
	{"forwarded port", "masquerade", "nft 'add chain ip nat pre { type nat hook prerouting priority -100; }; add rule ip nat pre ip daddr %s udp dport 6783 dnat to 10.99.%d.2'"},
	{"cone", "masquerade", ""},
	{"symmetric", "masquerade fully-random", ""},
	{"no UDP", "masquerade", "nft 'add chain ip nat block { type filter hook forward priority 0; }; add rule ip nat block meta l4proto udp drop'"},
}

func newKind(t *testing.T, lab *netlab.Lab, n, kind int, name string) *netlab.Host {
	t.Helper()
	k := kinds[kind]
	if k.nat == "" {
		return newHosts(t, lab, netlab.HostOptions{}, name)[0]
	}

	h := behindNAT(t, lab, n, name, k.nat)
	if k.more != "" {
		hs := lab.Hosts()
		box := hs[len(hs)-2]
		more := k.more
		if strings.Contains(more, "%s") {
			more = fmt.Sprintf(more, box.Addr(), n)
		}
		sh(t, box, more)
	}
	return h
}

// TestNATMatrixBench measures, for each pair of network types, which path two hosts use when a public host is
// available, and how soon after the second host's launch it works.
func TestNATMatrixBench(t *testing.T) {
	testenv.Bench(t, "bench-reach")
	netlab.Require(t, "root", "nft", "dig", "ping")
	var mu sync.Mutex
	found := map[[2]int]string{}
	t.Run("pairs", func(t *testing.T) {
		for i := range kinds {
			for j := i; j < len(kinds); j++ {
				t.Run(kinds[i].name+" and "+kinds[j].name, func(t *testing.T) {
					lab := newLab(t)
					hub := newHosts(t, lab, netlab.HostOptions{}, "hub")[0]
					ada, bob := newKind(t, lab, 1, i, "ada"), newKind(t, lab, 2, j, "bob")
					launchMesh(t, []*netlab.Host{hub, ada})
					a := attachWorkload(t, ada, "a")
					token := do(t, hub, "token")

					begin := time.Now()
					join(t, bob, token, hub.Addr().String())
					b := attachWorkload(t, bob, "b")
					eventually(t, 60*time.Second, "the first reply", func() error {
						_, _, err := a.Run("ping", "-c", "1", "-W", "0.1", b.addr)
						return err
					})
					took := time.Since(begin)

					// The hosts get time to find a better path.
					time.Sleep(5 * time.Second)
					a.eventuallyPings(t, b.addr, 3)
					path := "?"
					for line := range strings.Lines(do(t, ada, "status", "connections")) {
						for _, p := range []string{"direct", "relay", "tcp"} {
							if strings.Contains(line, "(bob)") && strings.Contains(line, " "+p+" ") {
								path = p
							}
						}
					}

					mu.Lock()
					found[[2]int{i, j}] = fmt.Sprintf("%s %.1f s", path, took.Seconds())
					mu.Unlock()
				})
			}
		}
	})

	fmt.Printf("%-16s", "")
	for _, k := range kinds {
		fmt.Printf("%-16s", k.name)
	}
	for i, k := range kinds {
		fmt.Printf("\n%-16s", k.name)
		for j := range kinds {
			fmt.Printf("%-16s", found[[2]int{min(i, j), max(i, j)}])
		}
	}
	fmt.Println()
}
