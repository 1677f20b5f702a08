package host

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"weft/internal/dev/kernellab"
	"weft/internal/dev/testenv"
	"weft/internal/netlab"
)

// A VPN server masquerades 10.0.0.0/8. That must spare the mesh, and still apply to other traffic.
func TestBroadMasqueradeSparesMesh(t *testing.T) {
	for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
		t.Run(iptables, func(t *testing.T) {
			withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
				far := newTestHost(t)
				join(t, h.tunnel(), far.tunnel())
				far.set()
				h.set()
				h.lan().tellsSource()
				h.sh("ip addr add 10.200.0.1/32 dev lo; " + iptables + " -t nat -A POSTROUTING -s 10.0.0.0/8 -j MASQUERADE")

				guarded, near := h.container("guarded", guardedAddr+"/12"), h.container("near", "10.32.0.1/12")
				remote := far.container("remote", "10.40.0.1/12")
				guarded.tellsSource()
				near.tellsSource()
				remote.tellsSource()
				h.guard(grant("10.32.0.0/12", unix.IPPROTO_TCP, 80, 80))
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

				// On a node, kube-proxy must be able to masquerade.
				h.c.Node.Enabled = true
				h.set()
				if rules := h.run("nft", "list", "ruleset"); strings.Contains(rules, "keep-source") {
					t.Errorf("a node keeps other NAT rules off its traffic:\n%s", rules)
				}
			})
		})
	}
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
	h.set()
	guarded, peer := h.container("guarded", guardedAddr+"/16"), h.container("peer", auditedAddr+"/16")
	guarded.echo(9)
	guarded.echo(10)

	h.guard(grant(auditedAddr+"/32", unix.IPPROTO_UDP, 9, 9))
	h.audit(auditedAddr)
	h.setChangesNoRule()
	if n := strings.Count(log.String(), "cannot keep other programs' NAT rules off"); n != 1 {
		t.Errorf("the refusal was logged %d times, want once:\n%s", n, &log)
	}
	if rules := h.run("nft", "list", "ruleset"); strings.Contains(rules, "keep-source") || h.h.lacksTimeoutPolicies {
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
