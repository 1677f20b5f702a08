package attach

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"weft/docker"
	"weft/host"
)

// Attach warns about anything that prevents a container from being resolved, or from resolving others.
func TestDNSWarnings(t *testing.T) {
	weft := []netip.AddrPort{netip.AddrPortFrom(host.BridgeAddr, 53)}
	madeWith := []netip.Addr{host.BridgeAddr}
	for _, tc := range []struct {
		what, resolv, fqdn string
		labels             map[string]string
		dns                []netip.Addr
		want               []string
		onNetwork          bool
	}{
		{"all well", "search weft.local\nnameserver 169.254.53.1\n", "web.weft.local.", nil, nil, nil, false},
		{"behind Docker's own resolver", "nameserver 127.0.0.11\n# ExtServers: [host(169.254.53.1)]\n", "web.weft.local.", nil, nil, nil, false},
		{"behind that of an older engine", "nameserver 127.0.0.11\noptions ndots:0\n", "web.weft.local.", nil, madeWith, nil, false},
		{"made without dns-args", "nameserver 192.0.2.53\n", "web.weft.local.", nil, nil, []string{"does not use weft's DNS server"}, false},
		{"on Docker's network weft", "nameserver 127.0.0.11\n", "web.weft.local.", nil, nil, nil, true},
		{"a former bridge", "nameserver 172.17.0.1\n", "web.weft.local.", nil, nil, []string{"does not use weft's DNS server"}, false},
		{"no host name", "nameserver 169.254.53.1\n", "", nil, nil, []string{"has no DNS name"}, false},
		{"a label without effect", "nameserver 169.254.53.1\n", "web.weft.local.", map[string]string{"weft.service": "http"}, nil, []string{"weft.service"}, false},
		{"a port that is none", "nameserver 169.254.53.1\n", "web.weft.local.", map[string]string{"weft.service": "http", "weft.port": "$PORT"}, nil, []string{`weft.port has the invalid port "$PORT"`}, false},
		{"a switch that is none", "nameserver 169.254.53.1\n", "web.weft.local.", map[string]string{"weft.audit": "yes"}, nil, []string{"weft.audit is ignored"}, false},
		{"a label that is none", "nameserver 169.254.53.1\n", "web.weft.local.", map[string]string{"weft.servce": "http"}, nil, []string{"unknown label weft.servce"}, false},
	} {
		path := filepath.Join(t.TempDir(), "resolv.conf")
		if err := os.WriteFile(path, []byte(tc.resolv), 0o644); err != nil {
			t.Fatal(err)
		}

		got := dnsWarnings(dockerSpec(docker.Container{ID: "c", Name: "web", ResolvPath: path, Labels: tc.labels, DNS: tc.dns}), tc.onNetwork, tc.fqdn, "weft.local", weft)
		ok := len(got) == len(tc.want)
		for i := range min(len(got), len(tc.want)) {
			ok = ok && strings.Contains(got[i], tc.want[i])
		}
		if !ok {
			t.Errorf("%s: %q, want %q", tc.what, got, tc.want)
		}
	}

	if asks, known := nameServers(docker.Container{ResolvPath: filepath.Join(t.TempDir(), "none")}); known {
		t.Errorf("a container without a resolv.conf has the DNS servers %v, want none", asks)
	}
}
