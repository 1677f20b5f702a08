package router

import (
	"testing"

	"weft/docker/proxy"
)

// TCP listeners require client certificates.
func TestProxyRequiresTLSOnTCP(t *testing.T) {
	all := proxy.TLSFiles{CA: "ca.pem", Cert: "cert.pem", Key: "key.pem"}
	tcp := []string{"tcp://127.0.0.1:2376"}
	for _, tt := range []struct {
		o    Options
		good bool
	}{
		{Options{ProxyHosts: tcp, ProxyTLS: all}, true},
		{Options{ProxyHosts: tcp}, false},
		{Options{ProxyHosts: tcp, ProxyTLS: proxy.TLSFiles{Cert: "cert.pem", Key: "key.pem"}}, false},
		{Options{ProxyHosts: tcp, ProxyTLS: all, NoProxy: true}, false},
		{Options{ProxyTLS: all}, false},
		{Options{ProxyHosts: []string{"unix:///run/a.sock"}}, true},
		{Options{ProxyHosts: []string{"unix:///run/a.sock", "tcp://127.0.0.1:2376"}}, false},
		{Options{ProxyHosts: []string{"127.0.0.1:2376"}}, false},
	} {
		if _, err := tt.o.withDefaults(); (err == nil) != tt.good {
			t.Errorf("listeners %q with TLS %+v: %v, want valid: %v", tt.o.ProxyHosts, tt.o.ProxyTLS, err, tt.good)
		}
	}
}
