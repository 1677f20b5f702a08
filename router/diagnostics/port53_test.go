package diagnostics

import (
	"testing"

	"weft/docker"
)

func TestDeniedDNSAddr(t *testing.T) {
	const none = "invalid IP"
	dns := []docker.Port{{Number: 53, Proto: "udp"}}
	for _, tt := range []struct {
		container docker.Container
		want      string
	}{
		{docker.Container{StartError: "Error starting userland proxy: listen tcp4 0.0.0.0:53: bind: address already in use"}, "0.0.0.0"},
		{docker.Container{StartError: "failed to bind host port for 0.0.0.0:53:172.17.0.2:53/udp: address already in use"}, "0.0.0.0"},
		{docker.Container{StartError: "failed to bind host port 172.17.0.1:53/tcp: address already in use"}, "172.17.0.1"},
		{docker.Container{StartError: "failed to bind host port for 0.0.0.0:5353:172.17.0.2:53/udp: address already in use"}, none},
		{docker.Container{NetworkMode: "host", Exposed: dns}, "0.0.0.0"},
		{docker.Container{NetworkMode: "host", Exposed: dns, Running: true, Unhealthy: true}, "0.0.0.0"},
		{docker.Container{NetworkMode: "host", Exposed: dns, Running: true}, none},
		{docker.Container{NetworkMode: "bridge", Exposed: dns}, none},
	} {
		if got := deniedDNSAddr(tt.container).String(); got != tt.want {
			t.Errorf("%+v: got %s, want %s", tt.container, got, tt.want)
		}
	}
}
