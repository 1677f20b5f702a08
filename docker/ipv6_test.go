package docker

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/moby/moby/client"
)

func TestIPv6Settings(t *testing.T) {
	inspect := func(text string) Container {
		var r client.ContainerInspectResult
		if err := json.Unmarshal([]byte(text), &r.Container); err != nil {
			t.Fatal(err)
		}
		return fromInspect(r)
	}

	for sysctl, want := range map[string]bool{
		`"net.ipv6.conf.all.disable_ipv6":"1"`:     true,
		`"net.ipv6.conf.default.disable_ipv6":"1"`: true,
		`"net.ipv6.conf.all.disable_ipv6":"0"`:     false,
		`"net.ipv6.conf.eth0.disable_ipv6":"1"`:    false,
	} {
		if got := inspect(`{"HostConfig":{"Sysctls":{` + sysctl + `}}}`).NoIPv6; got != want {
			t.Errorf("with %s, NoIPv6 is %v", sysctl, got)
		}
	}

	got := inspect(`{"NetworkSettings":{"Ports":{
		"25/tcp":[{"HostIp":"0.0.0.0","HostPort":"2525"},{"HostIp":"::","HostPort":"2525"}],
		"53/udp":[{"HostIp":"2001:db8::1","HostPort":"53"}],
		"80/tcp":[{"HostIp":"0.0.0.0","HostPort":"80"},{"HostIp":"::1","HostPort":"80"}],
		"81/tcp":null}}}`).PublishedIPv6
	if want := []Port{{53, "udp"}, {2525, "tcp"}}; !slices.Equal(got, want) {
		t.Errorf("PublishedIPv6 = %v, want %v", got, want)
	}
}
