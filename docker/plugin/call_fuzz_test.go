package plugin

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// For any request, the response is JSON, and the backend receives only valid addresses.
func FuzzCall(f *testing.F) {
	f.Add("IpamDriver.RequestPool", `{"Pool":"10.32.1.0/24","SubPool":"10.32.1.128/25"}`)
	f.Add("IpamDriver.RequestAddress", `{"PoolID":"10.32.1.0/24,10.32.1.128/25","Address":"10.32.1.7"}`)
	f.Add("IpamDriver.ReleaseAddress", `{"PoolID":"10.32.1.0/24","Address":"10.32.1.7"}`)
	f.Add("NetworkDriver.CreateNetwork", `{"NetworkID":"n","IPv4Data":[{"AddressSpace":"weft"}],"Options":{"com.docker.network.internal":true}}`)
	f.Add("NetworkDriver.CreateEndpoint", `{"NetworkID":"n","EndpointID":"e","Interface":{"Address":"10.32.0.1/12"}}`)
	f.Add("NetworkDriver.Join", `{"NetworkID":"n","EndpointID":"e","SandboxKey":"/run/x"}`)

	f.Fuzz(func(t *testing.T, path, body string) {
		s := &Server{Driver: &fakeBackend{t: t}, Log: slog.New(slog.DiscardHandler)}
		if _, ok := s.callHandlers()[path]; !ok {
			return
		}
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/"+path, strings.NewReader(body)))
		if w.Code != http.StatusOK || !json.Valid(w.Body.Bytes()) {
			t.Errorf("%s %q: status %d, body %q; want 200 with JSON", path, body, w.Code, w.Body)
		}
	})
}

// A pool's ID describes the pool completely.
func FuzzPoolID(f *testing.F) {
	f.Add("10.32.0.0/12")
	f.Add("10.32.1.0/24,10.32.1.128/25")
	f.Fuzz(func(t *testing.T, id string) {
		p, err := parsePool(id)
		if err != nil {
			return
		}
		if again, err := parsePool(p.String()); err != nil || again != p {
			t.Errorf("%q is %v, and then %v, %v", id, p, again, err)
		}
	})
}
