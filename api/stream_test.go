package api

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

// A program reads a stream as lines, and a browser's EventSource reads the same stream as events.
func TestStreamAsLinesAndEvents(t *testing.T) {
	two := func(_ context.Context, write func(any) error) error {
		if err := write(map[string]string{"a": "line\nbreak"}); err != nil {
			return err
		}
		return write(2)
	}
	_, reads := openHandlers([]Route{{"GET", "/two", true, func(context.Context, *Request) (any, error) { return Stream(two), nil }}})
	server := httptest.NewServer(reads)
	defer server.Close()

	for accept, want := range map[string][2]string{
		"":                  {"application/x-ndjson", "{\"a\":\"line\\nbreak\"}\n2\n"},
		"text/event-stream": {"text/event-stream", "data: {\"a\":\"line\\nbreak\"}\n\ndata: 2\n\n"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+"/two", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Accept", accept)

		resp, err := server.Client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if got := [2]string{resp.Header.Get("Content-Type"), string(b)}; err != nil || got != want {
			t.Errorf("Accept %q: %q, want %q: %v", accept, got, want, err)
		}
	}
	server.Client().CloseIdleConnections()
}
