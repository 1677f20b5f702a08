package diagnostics

import (
	"strings"
	"testing"

	"weft/dns"
	"weft/docker"
)

func TestInternalPorts(t *testing.T) {
	ports := []docker.Binding{{Port: 53, Proto: 17}, {Port: 80, Proto: 6}}
	own := []docker.Port{{Number: 53, Proto: "udp"}, {Number: 80, Proto: "tcp"}}
	internal := &dns.Client{Internal: true}

	t.Run("only internal networks", func(t *testing.T) {
		results := unpublishedPorts(docker.Container{Requested: ports}, internal)
		if len(results) != 1 || results[0].OK {
			t.Fatalf("got %+v, want one failure", results)
		}
		for _, port := range []string{"53/udp", "80/tcp"} {
			if !strings.Contains(results[0].Text, port) {
				t.Errorf("%q does not name %s", results[0].Text, port)
			}
		}
	})

	for _, c := range []struct {
		name      string
		container docker.Container
		client    *dns.Client
	}{
		{"no port is requested", docker.Container{Exposed: own}, internal},
		{"a network is not internal", docker.Container{Requested: ports}, &dns.Client{}},
		{"no weft network", docker.Container{Requested: ports}, nil},
		{"Docker has published the ports", docker.Container{Requested: ports, Published: own}, internal},
	} {
		t.Run(c.name, func(t *testing.T) {
			if results := unpublishedPorts(c.container, c.client); len(results) > 0 {
				t.Errorf("got %+v, want no result", results)
			}
		})
	}
}
