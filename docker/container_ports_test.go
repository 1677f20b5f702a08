package docker

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/moby/moby/client"
)

func TestRequestedPorts(t *testing.T) {
	const bindings = `"PortBindings":{"80/tcp":[{"HostPort":"8080"}],"53/udp":[{}]}`
	for _, c := range []struct {
		name, hostConfig string
		want             []Port
	}{
		{"only exposed", "", nil},
		{"-p", bindings, []Port{{53, "udp"}, {80, "tcp"}}},
		{"-p and -P", bindings + `,"PublishAllPorts":true`, []Port{{53, "udp"}, {80, "tcp"}, {443, "tcp"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var r client.ContainerInspectResult
			text := `{"Config":{"ExposedPorts":{"80/tcp":{},"443/tcp":{}}},"HostConfig":{` + c.hostConfig + `}}`
			if err := json.Unmarshal([]byte(text), &r.Container); err != nil {
				t.Fatal(err)
			}
			if got := fromInspect(r).Requested; !slices.Equal(got, c.want) {
				t.Errorf("Requested = %v, want %v", got, c.want)
			}
		})
	}
}
