package integration

import (
	"path/filepath"
	"testing"

	"weft/dev/debianlab"
)

// lanBehindHost gives a host a second LAN, with a machine at the address .2. The shell variable lan has the first
// three bytes of its prefix.
const lanBehindHost = `ip netns add office
ip link add eth1 up type veth peer name eth0 netns office
ip address add $lan.1/24 dev eth1
ip -n office address add $lan.2/24 dev eth0
ip -n office link set eth0 up
`

// TestFeaturesInSandbox runs testdata/systemd/features.sh, because any feature may need a system call or a path that
// the unit blocks.
func TestFeaturesInSandbox(t *testing.T) {
	hs := installedHosts(t, debianlab.Debian13, 2)
	wireguardGo := filepath.Join(t.TempDir(), "wireguard-go")
	if out, err := command(".", "go", "build", "-o", wireguardGo, "golang.zx2c4.com/wireguard"); err != nil {
		t.Fatalf("build wireguard-go: %v\n%s", err, out)
	}
	for _, file := range []string{wireguardGo, "/usr/sbin/dnsmasq", "testdata/systemd/checks.sh", "testdata/systemd/features.sh"} {
		copyTo(t, hs[0], file, "/root/")
	}

	const launch = `(cd /proc/sys/net/ipv6/conf/all; test -e force_forwarding || echo 1 >forwarding)
		weft launch --ipv6 --catalog --accept-routes=198.51.100.0/24,203.0.113.0/24`
	on(t, hs[0], "lan=198.51.100\n"+lanBehindHost+launch)
	on(t, hs[1], "lan=203.0.113\n"+lanBehindHost+"ssh host1 weft token >token\n"+launch+" --token-file token")
	on(t, hs[1], "docker run -d --name web --network weft nginx")
	on(t, hs[0], "bash -eux features.sh")
}
