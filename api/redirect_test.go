package api

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

func TestChangesAreNotRedirected(t *testing.T) {
	none := func(context.Context, *Request) (any, error) { return nil, nil }
	routes := []Route{
		{Method: "DELETE", Path: "/peer", Handle: none},
		{Method: "DELETE", Path: "/peer/{id}", Handle: none},
		{Method: "GET", Path: "/status", ReadOnly: true, Handle: none},
	}
	all, _ := openHandlers(routes)

	for request, want := range map[string]int{
		"DELETE /peer/.":       http.StatusNotFound,
		"DELETE /peer/a/..":    http.StatusNotFound,
		"DELETE /peer//evict":  http.StatusNotFound,
		"DELETE /peer/":        http.StatusNotFound,
		"DELETE //peer":        http.StatusNotFound,
		"DELETE /peer/a%2F%2F": http.StatusNoContent,
		"GET //status":         http.StatusTemporaryRedirect,
	} {
		t.Run(request, func(t *testing.T) {
			method, path, _ := strings.Cut(request, " ")
			response := httptest.NewRecorder()
			all.ServeHTTP(response, httptest.NewRequest(method, "http://weft"+path, nil))
			if response.Code != want {
				t.Errorf("the status is %d, want %d", response.Code, want)
			}
		})
	}
}

// The server is a bare ServeMux, as in the routers of earlier releases.
func TestClientFollowsNoRedirect(t *testing.T) {
	var reset atomic.Bool
	mux := http.NewServeMux()
	mux.HandleFunc("DELETE /peer", func(http.ResponseWriter, *http.Request) { reset.Store(true) })
	server := httptest.NewServer(mux)
	defer server.Close()

	err := newClient("tcp", server.Listener.Addr().String(), "weft").Do(t.Context(), "DELETE", "/peer/.", nil, nil)
	if err == nil {
		t.Error("the redirect was not reported as an error")
	}
	if reset.Load() {
		t.Error("the client followed the redirect to DELETE /peer")
	}
}
