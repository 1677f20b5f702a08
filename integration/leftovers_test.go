package integration

import (
	"errors"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A stopped container loses its address with its network, but not its access rules. Others then fill the network.
//
//weft:stage any-docker
func TestLeftovers(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	h := withNetwork(t, newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1"))[0]
	create := func() {
		docker(t, h, "network", "create", "-d", "weft", "--ipam-driver", "weft", "--internal", "--subnet", "10.32.9.0/27", "jobs")
	}
	create()
	docker(t, h, "run", "-d", "--stop-timeout", "0", "--name", "web", "--network", "jobs", "busybox", "sleep", "1000")
	do(t, h, "attach", "--allow", "10.32.9.0/27:80", "web")

	docker(t, h, "stop", "web")
	docker(t, h, "network", "rm", "jobs")
	eventually(t, 30*time.Second, "the address is released", func() error {
		if out := do(t, h, "report", "-f", "{{.Attachments}}"); strings.Contains(out, "10.32.9.") {
			return errors.New(out)
		}
		return nil
	})

	create()
	repair(t, h, "networks", "stopped container web cannot start", "--gw-priority: ")
	docker(t, h, "start", "web")
	says(t, h, 10*time.Second, []string{"report", "-f", "{{json .Attachments}}"}, "10.32.9.", "10.32.9.0/27:80")

	// Together with web, these containers fill 90% of the subnet.
	for range 28 {
		docker(t, h, "run", "--network", "jobs", "busybox", "true")
	}
	sh(t, h, "echo y | "+hintFor(t, h, "weft status", "addresses in 10.32.9.0/27 left", "docker container prune"))
	says(t, h, 30*time.Second, []string{"networks"}, " 1/30 ")
}
