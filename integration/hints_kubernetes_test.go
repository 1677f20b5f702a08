package integration

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"weft/dev/testenv"
)

// A cluster joins a mesh whose range contains its Services, and one kube-proxy has the wrong pod range in its file.
//
//weft:stage hints
func TestHintsForKubernetesRanges(t *testing.T) {
	testenv.Long(t)
	c := newCluster(t, clusterOptions{
		proxyMode:     "iptables",
		misconfigured: true,
		dualStack:     true,
		uninstalls:    true,
	})
	manifest, err := filepath.Abs("../packaging/kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}

	runHint(t, c.outside, "weft launch --ipalloc-range 10.96.0.0/12")
	token := c.write(t, "token", do(t, c.outside, "token"))
	c.await(t, "create", "namespace", "weft-system")
	c.await(t, "-n", "weft-system", "create", "secret", "generic", "weft", "--from-file", "token="+token)
	c.await(t, "apply", "-f", manifest)

	// The overlap cuts the nodes off from the API server, so they cannot record an Event.
	for _, h := range c.nodes {
		answers(t, h, "overlaps the cluster's Service range", weft, "doctor", "--json")
		hintFor(t, h, "weft doctor", "Service range", "docs/kubernetes.md#uninstall")
	}

	// These nodes never got the plugin, so the manual has them use another binary.
	c.await(t, "delete", "--ignore-not-found", "--timeout", "60s", "-f", manifest)
	for _, h := range c.nodes {
		runHint(t, h, "test ! -e /opt/cni/bin/weft && weft reset --force && weft cni uninstall")
	}
	runHint(t, c.outside, "weft reset --force") // or it would keep dialing the nodes with the old mesh's secret
	c.installWeft(t)
	leavesBroken(c.nodes[1], "cni", "host ports do not work")
	stopsReporting(t, c.nodes[0], "weft doctor", "Service range")

	// This kube-proxy already has the advised flag, which its file overrides.
	const hidden = "kube-proxy hides the source addresses"
	second := c.nodes[1]
	c.awaitEvent(t, second, "SourceHidden", "make the change in that file")
	command := strings.Fields(hintFor(t, second, "weft doctor", hidden, "restart kube-proxy"))
	c.configureProxy(t, command[len(command)-1])
	answers(t, second, regexp.QuoteMeta("! -s "+podRange+" -d 10.96.0.1/32"), "iptables", "-t", "nat", "-S")
	eventually(t, clusterWait, "doctor accepts kube-proxy", func() error {
		if out, _ := outputOf(second, "weft doctor"); strings.Contains(unwrapped(out), hidden) {
			return errText(out)
		}
		return nil
	})
}
