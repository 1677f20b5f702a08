package expose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

func TestRepeatedPublishChangesOnlyWhatItNames(t *testing.T) {
	first := Request{Publish: []string{"80:web:80"}, ProxyProtocol: "v2", PrivateSource: new(true)}
	for name, tt := range map[string]struct {
		backend string // by default, the same
		again   Request
		proxy   byte
		private bool
		warns   bool
	}{
		"no flag":              {proxy: 2, private: true},
		"with the domain":      {backend: "WEB.weft.local:80/tcp", proxy: 2, private: true},
		"another version":      {again: Request{ProxyProtocol: "v1"}, proxy: 1, private: true},
		"off":                  {again: Request{ProxyProtocol: "off"}, private: true},
		"a public source":      {again: Request{PrivateSource: new(false)}, proxy: 2},
		"the same network":     {again: Request{Addrs: []string{"net:prod"}}, proxy: 2, private: true},
		"another network":      {again: Request{Addrs: []string{"net:staging"}}, warns: true},
		"a network and a flag": {again: Request{Addrs: []string{"net:staging"}, ProxyProtocol: "v2"}, proxy: 2, warns: true},
		"another name":         {backend: "other:80", warns: true},
		"another port":         {backend: "web:81", warns: true},
		"a name and both flags": {
			backend: "other:80", again: Request{ProxyProtocol: "off", PrivateSource: new(true)}, private: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := newPortTest(t)
			e.desired = expose(t, first)
			e.sees(meshWith("web " + prod.Addr().Next().String()))

			req := tt.again
			req.Publish = []string{"80:" + cmp.Or(tt.backend, "web:80")}
			next, _, err := e.settingsWith(e.desired, req)
			addrs, addrsErr := e.resolveNetworkArgs(t.Context(), req.Addrs)
			if err := cmp.Or(err, addrsErr); err != nil {
				t.Fatal(err)
			}
			next, _ = e.withChosenNetwork(next, req, addrs)

			if got := next.Published; len(got) != 1 || got[0].Proxy != tt.proxy || got[0].PrivateSource != tt.private {
				t.Errorf("got %+v, want Proxy %d and PrivateSource %t", got, tt.proxy, tt.private)
			}
			if got := droppedOptionsWarning(req, e.desired, next); (got != nil) != tt.warns {
				t.Errorf("the warnings are %q", got)
			}
		})
	}
}

// UDP has no PROXY protocol, so a command for both protocols can only keep the TCP port's.
func TestRepeatedPublishOfBothProtocols(t *testing.T) {
	both := []string{"53:dns:53", "53:dns:53/udp"}
	first := Request{Publish: both[:1], ProxyProtocol: "v1"}
	for flag, want := range map[string]byte{"": 1, "off": 0} {
		got := expose(t, first, Request{Publish: both, ProxyProtocol: flag}).Published
		if got[0].Proxy != want || got[1].Proxy != 0 {
			t.Errorf("with %q: got %+v, want version %d for TCP only", flag, got, want)
		}
	}
}

func TestHostOptionsAddNoNetwork(t *testing.T) {
	for _, tt := range []struct {
		again Request
		want  string
	}{
		{Request{Name: "dale"}, `"dale" [10.40.1.1 10.40.2.1]`},
		{Request{Name: "hill"}, `"hill" [10.40.1.1 10.40.2.1]`},
		{Request{Name: "dale", Masquerade: new(true)}, `"dale" [10.40.1.1 10.40.2.1]`},
		{Request{Name: "dale", Addrs: []string{"net:10.40.3.0/24"}}, `"dale" [10.40.1.1 10.40.2.1 10.40.3.1]`},
		// A plain request has no other meaning than the default network.
		{Request{}, `"hill" [10.32.0.1 10.40.1.1 10.40.2.1]`},
	} {
		t.Run(tt.want, func(t *testing.T) {
			e, own := exposedBy(t, Request{Name: "hill", Addrs: []string{"net:10.40.1.0/24", "net:10.40.2.0/24"}})
			if _, err := e.Expose(t.Context(), tt.again); err != nil {
				t.Fatal(err)
			}
			if got := own.state(keyHost); got != tt.want {
				t.Errorf("the host has %s, want %s", got, tt.want)
			}
		})
	}
}

func TestNameExposesHiddenHost(t *testing.T) {
	_, own := exposedBy(t, Request{Name: "hill"})
	if got, want := own.state(keyHost), `"hill" [10.32.0.1]`; got != want {
		t.Errorf("the host has %s, want %s", got, want)
	}
}

func TestRenameKeepsStaticAddressesAndSkipsLostOnes(t *testing.T) {
	allocated, lost, static := netip.MustParsePrefix("10.40.1.1/24"), netip.MustParsePrefix("10.40.2.1/24"),
		netip.MustParsePrefix("192.168.9.9/24")
	e := newPortTest(t)
	e.opts.Containers = joinedContainers{addrs: []netip.Prefix{allocated, lost}, static: []netip.Prefix{static}}
	e.opts.Lost = func() []netip.Addr { return []netip.Addr{lost.Addr()} }

	want := []string{"net:10.40.1.0/24", fmt.Sprint(static)}
	if got := e.presentAddrArgs(keyHost); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
