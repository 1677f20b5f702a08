package docker

import (
	"encoding/json"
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
}
