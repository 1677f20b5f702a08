package host

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"weft/dev/kernellab"
	"weft/dev/testenv"
	"weft/host/internal/nft"
	"weft/internal/netlab"
)

// A VPN server masquerades 10.0.0.0/8. That must spare the mesh, and still apply to other traffic.
func TestBroadMasqueradeSparesMesh(t *testing.T) {
	t.Parallel()
	const iptablesRule = " -t nat -A POSTROUTING -s 10.0.0.0/8 -j MASQUERADE"
	for name, masquerade := range map[string]string{
		"iptables-nft":     "iptables-nft" + iptablesRule,
		"iptables-legacy":  "iptables-legacy" + iptablesRule,
		"nftables at 0":    masqueradeAt(0),
		"nftables at -100": masqueradeAt(-100),
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
				far := newTestHost(t)
				join(t, h.tunnel(), far.tunnel())
				far.apply()
				h.apply()
				h.lan().tellsSource()
				h.sh("ip addr add 10.200.0.1/32 dev lo; " + masquerade)

				guarded, near := h.container("guarded", guardedAddr+"/12"), h.container("near", "10.32.0.1/12")
				remote := far.container("remote", "10.40.0.1/12")
				guarded.tellsSource()
				near.tellsSource()
				remote.tellsSource()
				h.guard(allow("10.32.0.0/12", unix.IPPROTO_TCP, 80, 80))
				h.setChangesNoRule()

				for _, c := range []struct {
					client         *space
					from, to, want string
				}{
					{near, "", guardedAddr, "10.32.0.1"},
					{remote, "", guardedAddr, "10.40.0.1"},
					{guarded, "", "10.32.0.1", guardedAddr},
					{guarded, "", "10.40.0.1", guardedAddr},
					{h.space, "10.200.0.1", "192.0.2.2", "192.0.2.1"},
				} {
					if got, err := c.client.sourceAt(c.from, c.to+":80", patience); got != c.want {
						t.Errorf("%s sees the source %q (%v), want %s", c.to, got, err, c.want)
					}
				}

				// A deliberate translation applies if its chain comes even earlier.
				h.sh(`nft 'table ip own { chain post { type nat hook postrouting priority -195
					ip saddr 10.32.0.1 snat to 10.32.0.99; }; }'`)
				if got, err := near.sourceAt("", guardedAddr+":80", patience); got != "10.32.0.99" {
					t.Errorf("the rule at priority -195 gives the source %q (%v)", got, err)
				}

				// On a node, kube-proxy must be able to masquerade.
				h.c.Node.Enabled = true
				h.apply()
				if rules := h.run("nft", "list", "ruleset"); strings.Contains(rules, "same-source") {
					t.Errorf("a node keeps other NAT rules off its traffic:\n%s", rules)
				}
			})
		})
	}
}

// masqueradeAt returns the command that masquerades 10.0.0.0/8 in a hand-written chain.
func masqueradeAt(priority int) string {
	return fmt.Sprintf(`nft 'table ip vpn { chain post { type nat hook postrouting priority %d
		ip saddr 10.0.0.0/8 masquerade; }; }'`, priority)
}

// An upgrade moves three source NAT chains, one transaction at a time. The chain that keeps a source must never precede
// those that translate it, because a connection that begins at that moment would stay broken.
func TestSourceNATMovesInOrder(t *testing.T) {
	t.Parallel()
	const replicaAddr, aliasFrom, aliasTo = "10.32.0.2", "10.32.0.7", "10.33.0.7"
	h := newTestHost(t)
	h.tunnel()
	h.c.Routes.Accepted = []Route{{
		Prefix:  netip.MustParsePrefix("192.168.1.0/24"),
		Sources: h.c.MeshPrefixes,
		Aliases: []SourceNAT{{netip.MustParseAddr(aliasFrom), netip.MustParseAddr(aliasTo)}},
	}}
	h.apply()
	replica := h.container("replica", replicaAddr+"/16")
	replica.identify("replica")
	h.serve(addresses(replicaAddr), nil)
	h.writeSourceNATOf0150()

	check := func(when string) {
		if _, err := replica.connect("tcp", testVIP); err != nil {
			t.Errorf("the replica cannot reach itself %s: %v", when, err)
		}
		// Each chain exists under only one of its names.
		priorities := h.sourceNATPriorities()
		aliases := priorities["client-aliases"] + priorities["route-aliases"]
		if keeps := priorities["same-source"] + priorities["keep-source"]; keeps <= aliases {
			t.Errorf("the aliases do not come first %s: %v", when, priorities)
		}
	}

	// The new process logs each transaction.
	transactions := 0
	h.h = New(slog.New(slog.NewTextHandler(lineFunc(func(line string) {
		if strings.Contains(line, "firewall changed") {
			transactions++
			check("after " + line)
		}
	}), &slog.HandlerOptions{Level: slog.LevelDebug})))
	h.serve(addresses(replicaAddr), nil)
	if transactions < 3 {
		t.Errorf("%d tables have changed, want at least 3", transactions)
	}

	h.sh(masqueradeAt(0))
	check("beside a hand-written rule")
}

// lineFunc is a log's output, which calls the function with each line.
type lineFunc func(line string)

func (f lineFunc) Write(line []byte) (int, error) {
	f(string(line))
	return len(line), nil
}

// writeSourceNATOf0150 gives the source NAT chains the names and priorities that they have in release 0.15.0.
func (h *testHost) writeSourceNATOf0150() {
	h.t.Helper()
	earlier := map[string]nft.Chain{
		"hairpin":        {Name: "postrouting", Priority: 90},
		"client-aliases": {Name: "route-aliases", Priority: 90},
		"same-source":    {Name: "keep-source", Priority: 95},
	}

	c := h.h.lastConfig
	timeouts := c.timeoutTable()
	timeouts.Chains = append(timeouts.Chains, c.keepSourceChains()...)
	for _, table := range append(c.mainTables(nil), c.serviceTable(), timeouts) {
		for i, chain := range table.Chains {
			if old, ok := earlier[chain.Name]; ok {
				table.Chains[i].Name, table.Chains[i].Priority = old.Name, old.Priority
			}
		}
		h.in(func() {
			if err := h.h.tables.Reconcile(table); err != nil {
				h.t.Error(err)
			}
		})
	}
}

// sourceNATPriorities returns the priorities of the NAT chains at the postrouting hook, by name.
func (h *testHost) sourceNATPriorities() map[string]nftables.ChainPriority {
	priorities := map[string]nftables.ChainPriority{}
	h.in(func() {
		chains, err := nft.NewConn().ListChains()
		if err != nil {
			h.t.Error(err)
		}
		for _, c := range chains {
			if c.Type == nftables.ChainTypeNAT && *c.Hooknum == *nftables.ChainHookPostrouting {
				priorities[c.Name] = *c.Priority
			}
		}
	})
	return priorities
}

// Access rules, audits and timeouts work on a kernel that refuses the NAT chain. The test repeats itself in a VM, each
// time with one more of the modules removed.
//
//weft:stage firewall
func TestKernelWithoutNAT(t *testing.T) {
	if kernellab.Inside() {
		checkHostWithoutNAT(t)
		return
	}

	testenv.Long(t)
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	netlab.Require(t, "qemu-system-x86_64", kernellab.Image, "busybox", "ip", "nft")

	self := must(os.Executable())
	err := kernellab.Run(t.Context(), kernellab.Guest{
		Programs: []string{"ip", "nft", self},
		Output:   t.Output(),
		Script: `for module in nft_nat nft_chain_nat; do
			rm $(find /lib/modules -name $module.ko) || exit
			! grep -q "^$module " /proc/modules || rmmod $module || exit
			CI=true ` + filepath.Base(self) + ` -test.v -test.run '^TestKernelWithoutNAT$' || exit
		done`,
	})
	if err != nil {
		t.Error(err)
	}
}

func checkHostWithoutNAT(t *testing.T) {
	var log strings.Builder
	h := newTestHost(t)
	h.h = New(slog.New(slog.NewTextHandler(&log, nil)))
	h.in(func() {
		if err := h.h.OwnTables(); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			t.Error(err)
		}
	})
	h.apply()
	guarded, peer := h.container("guarded", guardedAddr+"/16"), h.container("peer", auditedAddr+"/16")
	guarded.echo(9)
	guarded.echo(10)

	h.guard(allow(auditedAddr+"/32", unix.IPPROTO_UDP, 9, 9))
	h.audit(auditedAddr)
	h.setChangesNoRule()
	if n := strings.Count(log.String(), "cannot keep other programs' NAT rules off"); n != 1 {
		t.Errorf("the refusal was logged %d times, want once:\n%s", n, &log)
	}
	if rules := h.run("nft", "list", "ruleset"); strings.Contains(rules, "same-source") || h.h.lacksTimeoutPolicies {
		t.Fatalf("want the timeouts without the NAT chain:\n%s", rules)
	}

	peer.reaches(guardedAddr + ":9")
	peer.misses(guardedAddr + ":10")

	dialled, accepted := tcpPair(t, guarded, peer, auditedAddr)
	dialled.CloseWrite()
	if got := h.halfClosedTimeout(); got < establishedTimeout/2 {
		t.Errorf("a half-closed connection expires in %v", got)
	}
	h.wantAudited("tcp from " + guardedAddr + " to " + accepted.LocalAddr().String())
}
