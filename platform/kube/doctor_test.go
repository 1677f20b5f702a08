package kube

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"path"
	"strings"
	"testing"

	"weft/api/doctor"
	"weft/api/workload"
)

func TestUnreachableAPIServerIsOneFinding(t *testing.T) {
	bubbleTest(t, "outage", func(t *testing.T) {
		c := newFakeCluster(1, 0)
		r := newAgent(t, "n1", c, new(fakeRouter)).opts.Reporter
		if found := r.Examine(t.Context()); len(found) > 0 {
			t.Errorf("a healthy node finds %+v", found)
		}

		r.setProblems(t.Context(), "PolicyProblem", doctor.Result{Text: "changes are not applied"})
		c.down = true
		found := r.Examine(t.Context())
		if len(found) != 1 || found[0].OK || !strings.Contains(found[0].Text, "cannot reach the Kubernetes API server") {
			t.Errorf("during an outage: %+v", found)
		}

		c.down = false
		if found := r.Examine(t.Context()); len(found) != 1 || found[0].Text != "changes are not applied" {
			t.Errorf("findings after the outage = %+v, want only \"changes are not applied\"", found)
		}
	})
}

func TestFindService(t *testing.T) {
	objects := map[string]string{
		"services": `{"metadata": {"namespace": "shop", "name": "db"}, "spec": {"clusterIPs": ["10.96.0.7", "fd00::7"],
			"ports": [{"name": "sql", "port": 5432, "nodePort": 30001}, {"name": "dns", "port": 53, "protocol": "UDP"}]},
			"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}, {"ip": "203.0.113.2", "ipMode": "Proxy"}]}}}`,
		"endpointslices": `{"metadata": {"name": "a", "labels": {"kubernetes.io/service-name": "db"}},
			"ports": [{"name": "dns", "port": 5353}, {"name": "sql", "port": 15432}], "endpoints": [
				{"addresses": ["10.32.0.2"]}, {"addresses": ["10.32.0.3"], "conditions": {"ready": false}}]},
			{"metadata": {"name": "b", "labels": {"kubernetes.io/service-name": "db"}},
			"ports": [{"name": "sql", "port": 15432}], "endpoints": [{"addresses": ["fd01::2"]}]},
			{"metadata": {"name": "c", "labels": {"kubernetes.io/service-name": "other"}},
			"ports": [{"name": "sql", "port": 1}], "endpoints": [{"addresses": ["10.32.0.9"]}]}`,
	}
	get := func(_ context.Context, at string, _ url.Values) (io.ReadCloser, error) {
		return io.NopCloser(strings.NewReader(`{"items": [` + objects[path.Base(at)] + `]}`)), nil
	}

	for query, want := range map[string]string{
		"TCP 10.96.0.7:5432":        "shop/db [10.32.0.2:15432]",
		"UDP 10.96.0.7:53":          "shop/db [10.32.0.2:5353]",
		"TCP [fd00::7]:5432":        "shop/db [[fd01::2]:15432]",
		"TCP 10.96.0.7:53":          "shop/db []",
		"TCP 203.0.113.1:5432":      "shop/db [10.32.0.2:15432]",
		"TCP 203.0.113.2:5432":      " []",
		"TCP 192.0.2.1:30001 local": "shop/db [10.32.0.2:15432]",
		"TCP 192.0.2.2:30001":       " []",
	} {
		words := strings.Fields(query)
		q := workload.ServiceQuery{Protocol: words[0], To: netip.MustParseAddrPort(words[1]), Local: len(words) > 2}
		s, err := FindService(t.Context(), get, q)
		if got := fmt.Sprintf("%s %v", s.Name, s.Backends); err != nil || got != want {
			t.Errorf("%s: got %q (%v), want %q", query, got, err, want)
		}
	}
}
