package api

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Other websites must not embed a response, and names in the web UI must not load or run anything.
func TestBrowserProtections(t *testing.T) {
	_, reads := openHandlers(routes())

	w := httptest.NewRecorder()
	reads.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost/both", nil))
	for _, want := range [][2]string{
		{"Content-Security-Policy", "default-src 'none'; script-src 'self';"},
		{"Content-Security-Policy", "frame-ancestors 'none'"},
		{"Cross-Origin-Resource-Policy", "same-origin"},
		{"X-Content-Type-Options", "nosniff"},
	} {
		if got := w.Header().Get(want[0]); !strings.Contains(got, want[1]) {
			t.Errorf("%s is %q, want %q in it", want[0], got, want[1])
		}
	}
}

// A website can send a POST to any address, so a route that changes something stays on the socket, even if it is
// marked as read-only by mistake.
func TestOnlyGETIsReadOnly(t *testing.T) {
	change := func(context.Context, *Request) (any, error) { return nil, nil }
	marked := []Route{{Method: "POST", Path: "/change", ReadOnly: true, Handle: change}}
	_, reads := openHandlers(marked)

	w := httptest.NewRecorder()
	reads.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost/change", nil))
	if w.Code != http.StatusForbidden {
		t.Errorf("the status is %d, want 403", w.Code)
	}
}
