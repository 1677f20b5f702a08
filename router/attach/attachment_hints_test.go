package attach

import (
	"net/netip"
	"testing"

	"weft/internal/advice"
)

func TestRecoveryFitsTheWorkload(t *testing.T) {
	lost := netip.MustParsePrefix("10.33.0.9/24")
	addr := lost.Addr()
	static := []netip.Addr{lost.Addr()}
	onShop := []endpoint{{Network: "n1", Addr: addr}}
	shop := dockerView{Networks: []dockerNetwork{{ID: "n1", Name: "shop", Aliases: []string{"db.weft.local."}}}}
	const web, uuid = "web.weft.local.", "0b8f1c52-7d1e-4a6b-9c3d-2f5e8a7b6c4d"

	for name, tc := range map[string]struct {
		a    attachment
		want string
	}{
		"on a network":          {attachment{Key: "c1", Name: "web", Networks: onShop, running: true}, "docker restart web"},
		"stopped, on a network": {attachment{Key: "c1", Name: "web", Networks: onShop}, ""},
		"with --ip": {
			attachment{Key: "c1", Name: "web", Networks: onShop, Docker: shop, Claimed: static},
			advice.Reconnect + "docker network disconnect shop web && docker network connect --ip 10.33.0.9 --alias db shop web" + anotherIPNote,
		},
		"with --ip and driver options": {
			attachment{
				Key:      "c1",
				Name:     "web",
				Docker:   shop,
				Claimed:  static,
				Networks: []endpoint{{Network: "n1", Addr: addr, Interface: "mesh0", Sysctls: []string{"a=1", "b=2"}}},
			},
			advice.Reconnect + "docker network disconnect shop web && docker network connect --ip 10.33.0.9 --alias db " +
				"--driver-opt 'com.docker.network.endpoint.ifname=mesh0' " +
				`--driver-opt '"com.docker.network.endpoint.sysctls=a=1,b=2"' shop web` + anotherIPNote,
		},
		"attached and stopped": {
			attachment{Key: "c1", Name: "web", Default: web, Names: []attachedName{{FQDN: web, Addr: addr}}},
			"docker start web && weft attach net:10.33.0.0/24 web && weft detach ip:10.33.0.9/24 web",
		},
		"attached with a static IP": {
			attachment{Key: "c1", Name: "web", Claimed: static, running: true},
			"weft detach ip:10.33.0.9/24 web && weft attach --without-dns ip:10.33.0.9/24 web" + anotherIPNote,
		},
		"attached with a name that is no hostname": {
			attachment{Key: "c1", Name: "web-", AwaitsName: true, running: true},
			"weft attach net:10.33.0.0/24 web- && weft detach ip:10.33.0.9/24 web-",
		},
		"a namespace with an added name": {
			attachment{Key: "netns:/a b", NoMulticast: true, Names: []attachedName{{FQDN: web, Addr: addr}}},
			"weft attach --no-multicast-route net:10.33.0.0/24 'netns:/a b' && weft detach ip:10.33.0.9/24 'netns:/a b' && " +
				"weft dns-add 'netns:/a b' -h web.weft.local",
		},
		"a pod": {
			attachment{Key: "cni:c1:eth0", Name: "web.v2.shop"},
			"kubectl delete pod -n shop web.v2; that deletes its emptyDir volumes; create it again unless a controller does",
		},
		"Nomad":  {attachment{Key: "cni:" + uuid + ":eth0", Name: "web.shop"}, "nomad alloc stop " + uuid},
		"Podman": {attachment{Key: "podman:c1:eth0", Name: "web.v2"}, "podman restart web.v2; for a pod, use `podman pod restart`"},
		"another runtime": {attachment{Key: "cni:c1:eth0"},
			"have its runtime delete and recreate the container c1" + advice.ContainerLoss},
		"a published port": {attachment{Key: "weft:publish"}, ""},
		"a client":         {attachment{Key: "held:client:laptop"}, ""},
		"the node itself":  {attachment{Key: NodeKey}, ""},
	} {
		tc.a.Addrs = []netip.Prefix{lost}
		if got := tc.a.recoveryHint(lost, "weft.local", "/run/weft"); got != tc.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, tc.want)
		}
	}
}
