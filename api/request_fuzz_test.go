package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Every request gets a response, and every error is JSON with a message.
func FuzzRequest(f *testing.F) {
	f.Add("POST", "/connect", []byte(`{"targets":["host1"],"replace":true}`), "application/json")
	f.Add("POST", "/connect", []byte(`{"targets":[]} {}`), "")
	f.Add("POST", "/connect", []byte(``), "text/plain")
	f.Add("PUT", "/name/web/10.32.0.1?fqdn=a.weft.local&fqdn=%zz", []byte("null"), "application/json;q=x")
	f.Add("GET", "/name/%2f..%2f/;/?fqdn=a;b", []byte(nil), ",,")

	op := func(_ context.Context, r *Request) (any, error) {
		var in struct {
			Targets []string `json:"targets"`
			Replace bool     `json:"replace"`
		}
		if err := r.DecodeJSON(&in); err != nil {
			return nil, err
		}
		return in, nil
	}
	read := func(_ context.Context, r *Request) (any, error) {
		if r.WantsJSON() {
			return append(r.QueryAll("fqdn"), r.Path("container"), r.Path("ip")), nil
		}
		return r.Query("fqdn"), nil
	}
	all, reads := openHandlers([]Route{
		{"POST", "/connect", false, op},
		{"PUT", "/name/{container}/{ip}", false, read},
		{"GET", "/name/{container}/{ip}", true, read},
	})

	f.Fuzz(func(t *testing.T, method, url string, body []byte, accept string) {
		req, err := http.NewRequest(method, url, strings.NewReader(string(body)))
		if err != nil || req.URL.Path == "/metrics" {
			return // net/http rejects it before our handler runs
		}
		req.Header.Set("Accept", accept)

		for _, h := range []http.Handler{all, reads} {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, req)
			var e errorBody
			if w.Code >= http.StatusInternalServerError || (w.Code >= http.StatusBadRequest && (json.Unmarshal(w.Body.Bytes(), &e) != nil || e.Error == "")) {
				t.Errorf("%s %q: status %d, body %q; want no 5xx, and a JSON error with any 4xx",
					method, url, w.Code, w.Body)
			}
		}
	})
}
