package integration

import (
	"fmt"
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
)

// TestGuideNetworkingOff follows the manual's advice for containers that have lost their egress
// because NetworkManager's networking was turned off and on.
//
//weft:stage quick-start
func TestGuideNetworkingOff(t *testing.T) {
	testenv.Long(t)
	advice := section(t, "docs/troubleshooting.md", "No internet access after `nmcli networking off`")
	hs := debianHosts(t, debianlab.Debian13Full, 2)
	host1, host2 := hs[0], hs[1]
	on(t, host2, enableNetworkManager)
	quickStart(t, hs)

	// A port that host1 publishes stands in for the internet.
	on(t, host1, "docker run -d -p 8080:80 nginx")
	on(t, host2, `weft set --mtu 1380
		docker run -d --name client --restart always --network weft nginx
		docker run -d --name no-policy --network weft nginx`)
	egress := fmt.Sprintf("docker exec client timeout 3 wget -qO- http://%s:8080", host1.Addr())
	passes(t, host2, egress)

	on(t, host2, quoted(t, advice, "`(nmcli [^`]*)`")+"; nmcli networking on; nm-online")
	passes(t, host2, fmt.Sprintf("curl -sS http://%s:8080", host1.Addr()))
	passes(t, host2, "weft doctor")
	if _, _, err := host2.Run("sh", "-c", egress); err == nil {
		t.Fatal("the container still has egress, so the advice is unnecessary")
	}

	on(t, host2, quoted(t, advice, "`(systemctl [^`]*)`"))
	passes(t, host2, egress)
	passes(t, host2, "docker exec client wget -qO- http://web")
	passes(t, host2, "weft doctor")

	// As the page warns, the container without a restart policy stays down. The host's settings survive.
	answers(t, host2, "^client$", "docker", "ps", "--format", "{{.Names}}")
	answers(t, host2, "^1380$", "docker", "exec", "client", "cat", "/sys/class/net/ethwe/mtu")
}
