package httplog

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestOnlyPanicsAreErrors(t *testing.T) {
	var logged strings.Builder
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("boom") }))
	s.Config.ErrorLog = New(slog.New(slog.NewTextHandler(&logged, nil)))
	s.Config.ErrorLog.Print("http: TLS handshake error")
	s.Start()

	if resp, err := s.Client().Get(s.URL); err == nil {
		resp.Body.Close()
		t.Error("the request succeeded")
	}
	s.Close()
	got := logged.String()
	if !strings.Contains(got, "level=ERROR") || !strings.Contains(got, "boom") || strings.Contains(got, "TLS") {
		t.Errorf("the log has %q", got)
	}
}
