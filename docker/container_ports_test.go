package docker

import (
	"encoding/json"
	"net/netip"
	"slices"
	"testing"

	"github.com/moby/moby/client"
)

func TestRequestedPorts(t *testing.T) {
	const bindings = `"PortBindings":{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"8080"}],"53/udp":[{}]}`
	dns, web := Binding{Proto: 17, Port: 53}, Binding{6, 80, netip.MustParseAddr("127.0.0.1")}
	for _, c := range []struct {
		name, hostConfig string
		want             []Binding
	}{
		{"only exposed", "", nil},
		{"-p", bindings, []Binding{dns, web}},
		{"-p and -P", bindings + `,"PublishAllPorts":true`, []Binding{dns, web, {Proto: 6, Port: 443}}},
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
