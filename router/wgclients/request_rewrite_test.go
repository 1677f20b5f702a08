package wgclients

import (
	"strings"
	"testing"

	"weft/api/routerclient"
	"weft/peer"
	"weft/router/names/dnsrewrite"
)

func TestRewrittenEndpointGetsWarning(t *testing.T) {
	gateway := testGateway()
	gateway.DNSRewrites = dnsrewrite.Rules{"*.home.test": "proxy", "vpn.home.test": ""}

	for endpoint, want := range map[string]bool{"Gate.home.test": true, "vpn.home.test:6783": false, "192.0.2.7": false} {
		t.Run(endpoint, func(t *testing.T) {
			got, err := gateway.parseRequest(routerclient.ClientRequest{Name: "phone", PublicKey: peer.Key{7}.String(), Endpoint: endpoint})
			if err != nil {
				t.Fatal(err)
			}
			if strings.Contains(strings.Join(got.warnings, "\n"), "--dns-rewrite") != want {
				t.Errorf("the warnings are %q; want one about --dns-rewrite: %v", got.warnings, want)
			}
		})
	}
}
