package docker

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestIPv6GatewayWithPrefixLength(t *testing.T) {
	const network = `{"Name":"shop","Id":"n1","EnableIPv6":true,"IPAM":{"Config":[` +
		`{"Subnet":"10.32.1.0/24","Gateway":"169.254.53.1"},{"Subnet":"fd00::/96","Gateway":"fd00::a9fe:3501/128"}]},` +
		`"Containers":{"c1":{"IPv4Address":"10.32.1.2/24"}}}`
	daemon := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", "1.41")
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/v1.41/networks":
			_, _ = io.WriteString(w, "["+network+"]")
		case "/v1.41/networks/n1":
			_, _ = io.WriteString(w, network)
		}
	}))
	defer daemon.Close()
	c, err := New(Options{Host: strings.Replace(daemon.URL, "http", "tcp", 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	all, err := c.NetworkConfigs(t.Context(), "weft")
	if err != nil || len(all) != 1 || !all[0].IPv6 || all[0].Subnet.String() != "10.32.1.0/24" {
		t.Errorf("the networks are %+v, %v", all, err)
	}
	if subnet, err := c.EndpointSubnet(t.Context(), "n1"); err != nil || subnet.String() != "10.32.1.0/24" {
		t.Errorf("the subnet is %v, %v", subnet, err)
	}
}
