package expose

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestDefaultNetworkPinsPorts(t *testing.T) {
	for _, tt := range []struct {
		name    string
		publish []string
		pinned  string
		warning string
	}{
		{"one port", []string{"80:shop:80"}, "[true]", ""},
		{"one backend", []string{"80:shop:80", "81:shop:81"}, "[true true]", ""},
		{"two backends", []string{"80:web:80", "81:shop:80"}, "[true false]", "net:default does not apply to port 81, because shop is in the subnet 10.34.0.0/24"},
	} {
		e := newPortTest(t)
		e.sees(meshWith("web 10.32.0.1", "shop 10.34.0.1"))
		req := Request{Publish: tt.publish, Addrs: []string{"net:default"}}
		s, _, err := e.settingsWith(settings{}, req)
		if err != nil {
			t.Fatal(err)
		}

		s, warnings := e.withChosenNetwork(s, req, req.Addrs)
		var pinned []bool
		for _, p := range s.Published {
			pinned = append(pinned, p.Pin == pin{Subnet: usual, Chosen: true})
		}
		if fmt.Sprint(pinned) != tt.pinned || strings.Join(warnings, "; ") != tt.warning {
			t.Errorf("%s: pinned %v with the warnings %q, want %s and %q", tt.name, pinned, warnings, tt.pinned, tt.warning)
		}
	}
}

func TestHidePortsOnNetworks(t *testing.T) {
	s := settings{Imported: []imported{{Name: "db", Port: 5432, To: "localhost:5432"}}}
	db := []string{"db"}
	for _, tt := range []struct {
		joined         []netip.Prefix
		req            Request
		warns, refuses bool
	}{
		{joined: []netip.Prefix{usual, prod}, req: Request{Import: db}},
		{joined: []netip.Prefix{usual, prod}, req: Request{Import: db, Addrs: []string{"net:default", "net:prod"}}},
		{joined: []netip.Prefix{usual, prod}, req: Request{Import: db, Addrs: []string{"net:prod"}}, refuses: true},
		{joined: []netip.Prefix{prod}, req: Request{Import: db, Addrs: []string{"net:staging"}}, warns: true},
		{joined: []netip.Prefix{prod}, req: Request{Import: db, Addrs: []string{"net:removed"}}, warns: true},
		{req: Request{Publish: []string{"80"}, Addrs: []string{"net:prod"}}, warns: true},
	} {
		e := newPortTest(t)
		e.opts.Containers = withoutDockerNetworks{joinedContainers{addrs: tt.joined}}
		e.sees(meshWith())
		warnings, err := e.checkAddrsOfPorts(t.Context(), s, tt.req)
		if (len(warnings) > 0) != tt.warns || (err != nil) != tt.refuses {
			t.Errorf("%+v: got the warnings %q and the error %v", tt, warnings, err)
		}
	}
}

func TestRepeatedImportOffersNoUnrequestedPort(t *testing.T) {
	before := expose(t, Request{Import: []string{"db:5432", "db:6379", "other:80"}})
	for args, refusal := range map[string]string{
		"db:22":                           "",
		"db:5432:192.0.2.1:5432":          "",
		"db:5432 net:prod":                "",
		"db:22 net:default net:prod":      "",
		"db:22 net:default 10.34.0.9/24":  "",
		"db:5432 db:6379 net:staging":     "",
		"db:22 net:prod":                  "db:22 would also be offered on weft,",
		"db:5432/udp net:default":         "db:5432/udp would also be offered on prod,",
		"db:5432:192.0.2.1:5432 net:prod": "db:5432 would also be offered on weft,",
		"db:5432 net:staging":             "db:6379 would also be offered on staging,",
		"db:5432 ip:10.33.0.9/24":         "db:6379 would also be offered on staging,",
	} {
		var req Request
		for arg := range strings.FieldsSeq(args) {
			if strings.HasPrefix(arg, "db:") {
				req.Import = append(req.Import, arg)
			} else {
				req.Addrs = append(req.Addrs, arg)
			}
		}
		e := newPortTest(t, usual, prod)
		e.sees(meshWith())
		addrs, err := e.requestedAddrs(t.Context(), before, []string{"import:db"}, req)
		if err == nil {
			err = e.checkImportNetworks(before, req, addrs)
		}
		if (err != nil) != (refusal != "") || !strings.Contains(fmt.Sprint(err), refusal) {
			t.Errorf("%s: got %v, want %q", args, err, refusal)
		}
	}
}

type withoutDockerNetworks struct{ joinedContainers }

func (withoutDockerNetworks) NetworkSubnet(context.Context, string) (netip.Prefix, error) {
	return netip.Prefix{}, nil
}
