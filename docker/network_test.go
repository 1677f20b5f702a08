package docker

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

func TestNetworks(t *testing.T) {
	e := newFakeEngine(t)
	c := newClient(t, e.socket)
	e.set(func() {
		e.intercept = func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/_ping") {
				return
			}
			subnets := map[string]any{"Config": []any{map[string]any{"Subnet": "fd00::/64"}, map[string]any{"Subnet": "10.32.8.0/24"}}}
			answer(w, []any{map[string]any{"Id": "n1", "Name": "shop", "Internal": true, "IPAM": subnets}, map[string]any{"Id": "n2", "Name": "none"}})
		}
	})

	configs, err := c.NetworkConfigs(t.Context(), "weft")
	type summary struct {
		ID, Name string
		Subnet   netip.Prefix
		Internal bool
	}
	var got []summary
	for _, n := range configs {
		got = append(got, summary{n.ID, n.Name, n.Subnet, n.Internal})
	}
	want := []summary{{"n1", "shop", netip.MustParsePrefix("10.32.8.0/24"), true}, {ID: "n2", Name: "none"}}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{})); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

// Two callers may create the same network concurrently.
func TestCreateNetworkConcurrently(t *testing.T) {
	e := newFakeEngine(t)
	c := newClient(t, e.socket)
	for _, code := range []int{http.StatusCreated, http.StatusConflict} {
		e.set(func() {
			e.intercept = func(w http.ResponseWriter, r *http.Request) {
				switch {
				case strings.HasSuffix(r.URL.Path, "/_ping"):
				case r.Method == http.MethodGet:
					fail(w, http.StatusNotFound, "network weft not found")
				case code == http.StatusConflict:
					fail(w, code, "network with name weft already exists")
				default:
					w.WriteHeader(code)
					answer(w, map[string]string{"Id": "n1"})
				}
			}
		})

		if made, err := c.MakeNetwork(t.Context(), "weft", "weft", netip.MustParsePrefix("10.32.0.0/12")); err != nil || made != (code == http.StatusCreated) {
			t.Errorf("Docker returns %d: MakeNetwork = %v, %v; want no error, and true only for 201", code, made, err)
		}
	}
}
