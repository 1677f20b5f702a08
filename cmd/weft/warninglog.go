package main

import (
	"context"
	"log/slog"
)

// warningLog prints a library's warnings as the CLI's own, for commands that do a router's work themselves.
type warningLog struct{ app *app }

func (warningLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }
func (l warningLog) WithAttrs([]slog.Attr) slog.Handler             { return l }
func (l warningLog) WithGroup(string) slog.Handler                  { return l }

func (l warningLog) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	for attr := range r.Attrs {
		text += ": " + attr.Value.String()
	}
	l.app.warnf("%s", text)
	return nil
}
