package integration

import (
	"fmt"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// stackService is a service of the stack that docs/swarm.md starts from. Its arguments are the name, the image, the
// page to serve and the host. It has no virtual IP, for which Swarm would need a kernel with IPVS.
const stackService = `
  %s:
    image: %s
    command: sh -c 'echo %s >/tmp/index.html && exec httpd -f -h /tmp'
    stop_grace_period: 1s
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.hostname == %s]}`

// TestGuideSwarm follows docs/swarm.md, starting from a stack on a real overlay network.
//
//weft:stage quick-start any-docker
func TestGuideSwarm(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker")
	hs := guideHosts(t, "shop", newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1", "host2")...)
	manager, worker := hs[0], hs[1]
	on(t, manager, "docker swarm init --advertise-addr eth0")
	on(t, worker, "docker swarm join --token $(ssh host1 docker swarm join-token -q worker) "+manager.Addr().String())

	// Swarm would try to pull an image that is given by name.
	const imageID = "docker images -q --no-trunc busybox"
	manager.save(t, "stack.yaml", "version: '3.8'\nservices:"+
		fmt.Sprintf(stackService, "stock", on(t, manager, imageID), "12 apples", "host1")+
		fmt.Sprintf(stackService, "web", on(t, worker, imageID), "Welcome", "host2"))
	on(t, manager, "docker stack deploy --resolve-image never -c stack.yaml shop")
	answers(t, worker, "^12 apples$", "sh", "-c", "docker exec $(docker ps -qf name=shop_web) wget -qO- http://stock")

	page := section(t, "docs/swarm.md", "")
	for _, h := range hs {
		h.save(t, "compose.yaml", quoted(t, page, "(?s)```yaml\n(.*?)```"))
	}
	saveOverrides(t, hs, page)
	follow(t, hs, transcript(page))
	for _, h := range hs {
		const networks = "docker ps --filter label=com.docker.compose.project --format '{{.Networks}}'"
		if got := on(t, h, networks); got != "shop_mesh" {
			t.Errorf("%s: the containers are on %q, want only shop_mesh", h.Name(), got)
		}
	}
}
