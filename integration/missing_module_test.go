package integration

import (
	"runtime"
	"testing"

	"weft/dev/kernellab"
	"weft/internal/netlab"
)

// TestMissingModule runs launch and doctor on a kernel that cannot load a module of the firewall, and upgrades a host
// on which release 0.6.0 has run unfiltered for that reason.
//
//weft:stage variants
func TestMissingModule(t *testing.T) {
	variant(t, true)
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	netlab.Require(t, "qemu-system-x86_64", kernellab.Image, "busybox", "ip", "nft", "git", "go")
	t.Parallel()
	err := kernellab.Run(t.Context(), kernellab.Guest{
		Programs: []string{"ip", "nft"},
		Files: map[string]string{
			"/usr/bin/weft":     weft,
			"/old/weft":         released(t, release060),
			"/follow.sh":        "testdata/hints/follow.sh",
			"/missingmodule.sh": "testdata/missingmodule.sh",
		},
		Script: ". /missingmodule.sh\n",
		MiB:    1024,
		Output: t.Output(),
	})
	if err != nil {
		t.Fatal(err)
	}
}
