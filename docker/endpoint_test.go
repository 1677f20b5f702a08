package docker

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
)

func TestLinks(t *testing.T) {
	got := fromEndpoint("shop", &network.EndpointSettings{Links: []string{"web", "mine:db", "/redis:/client/cache"}}).Links
	if want := map[string]string{"web": "web", "db": "mine", "cache": "redis"}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Before version 26, Docker lists a container's short ID among its aliases.
func TestEndpointOmitsShortID(t *testing.T) {
	id := strings.Repeat("ab", 32)
	inspection := `{"Id":"` + id + `","NetworkSettings":{"Networks":{"shop":{"Aliases":["db","` + id[:12] + `"]}}}}`
	for name, container := range map[string]string{"by ID": id, "by name": "shop-db-1"} {
		t.Run(name, func(t *testing.T) {
			c := oldDocker(t, map[string]string{"/containers/" + container + "/json": inspection})
			got, err := c.Endpoint(t.Context(), container, "shop")
			if err != nil {
				t.Fatal(err)
			}
			if want := []string{"db"}; !slices.Equal(got.Aliases, want) {
				t.Errorf("the aliases are %q, want %q", got.Aliases, want)
			}
		})
	}
}
