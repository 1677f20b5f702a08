package dockersetup

import (
	"strings"
	"testing"

	"weft/docker"
)

func TestKeptBindingIsExplained(t *testing.T) {
	user := docker.GatewayUser{Name: "db", Defaulted: []string{"127.0.0.1:5432/tcp"}}
	for _, test := range []struct {
		bridge, daemon string
		explained      bool
	}{
		{"127.0.0.1", "", true},
		{"127.0.0.1", "0.0.0.0", true},
		{"127.0.0.1", "192.0.2.1", true},
		{"192.0.2.1", "", true},
		{"127.0.0.1", "127.0.0.1", false},
		{"", "", false},
		{"0.0.0.0", "", false},
		{"192.0.2.1", "127.0.0.1", false}, // a notice reports this
	} {
		got := explainOldBinding(user, options{optionBinding: test.bridge}, options{optionBinding: test.daemon})
		if (len(got) == 1) != test.explained {
			t.Errorf("%+v: got %v", test, got)
		}
		for _, r := range got {
			if !r.OK || !strings.Contains(r.Text, "host_binding_ipv4="+test.bridge) {
				t.Errorf("%+v: %+v must name the binding, and is no problem", test, r)
			}
		}
	}

	if got := explainOldBinding(docker.GatewayUser{Name: "db"}, options{optionBinding: "127.0.0.1"}, nil); got != nil {
		t.Errorf("a container that chose its addresses is not affected, but got %v", got)
	}
}
