package diagnostics

import (
	"testing"

	"weft/api/doctor"
	"weft/docker"
)

func TestUnconvertedBridges(t *testing.T) {
	var inventory docker.Inventory
	add := func(network, driver string, running bool) {
		inventory.Networks = append(inventory.Networks, docker.ListedNetwork{Name: network, Driver: driver})
		inventory.Containers = append(inventory.Containers,
			docker.ListedContainer{Name: network + "-1", Running: running, Endpoints: []docker.Endpoint{{Network: network}}})
	}
	add("converted", "weft", true)
	add("unused", "bridge", false)
	add("local", "bridge", true)
	add("shop", "bridge", true)
	hosts := map[string][]string{"converted": {"host2"}, "unused": {"host2"}, "shop": {"host2", "host3"}}

	got := doctor.Render(bridgesNamedAs(hosts, inventory))
	const want = `  ??  bridges    shop is a Docker bridge here, so it is not connected to the weft network of
                 that name on host2, host3
                 try: if they should be one network, this shows how to convert it: weft doctor shop-1
`
	if got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
