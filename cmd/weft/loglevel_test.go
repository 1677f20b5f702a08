package main

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"weft/api"
	"weft/cmd/weft/internal/settings"
)

// A new log level takes effect in a running router immediately, without a restart.
func TestLogLevelOfARunningRouter(t *testing.T) {
	var out strings.Builder
	s := &server{stderr: &out}
	log := s.newLogger(settings.Config{LogLevel: slog.LevelInfo})
	socket := filepath.Join(t.TempDir(), "weft.sock")
	srv, err := api.New(api.Options{Socket: socket, Routes: logLevelRoutes(&s.logLevel)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- srv.Run(ctx) }()
	defer func() { cancel(); <-ended }()
	<-srv.Ready()
	c := api.NewClient(socket)

	log.Debug("before")
	if err := c.Do(t.Context(), "PUT", "/log-level", map[string]string{"level": "debug"}, nil); err != nil {
		t.Fatal(err)
	}
	log.Debug("after")

	if err := c.Do(t.Context(), "PUT", "/log-level", map[string]string{"level": "loud"}, nil); err == nil {
		t.Error("an unknown log level was accepted")
	}
	var level string
	if err := c.Do(t.Context(), "GET", "/log-level", nil, &level); err != nil || strings.TrimSpace(level) != "DEBUG" {
		t.Errorf("GET /log-level = %q, %v; want DEBUG", level, err)
	}

	if got := out.String(); strings.Contains(got, "before") || !strings.Contains(got, "after") {
		t.Errorf("log = %q, want only the message that followed the change", got)
	}
}
