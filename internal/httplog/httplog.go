// Package httplog adapts the router's log for HTTP servers, so that a handler's panic is never silent and
// misbehaving clients cannot flood the log.
package httplog

import (
	"log"
	"log/slog"
	"strings"
)

// New returns the ErrorLog of an HTTP server. It logs a handler's panic as an error. All other messages concern
// misbehaving clients, which must not be able to flood the log, so they are logged at debug level.
func New(to *slog.Logger) *log.Logger { return log.New(writer{to}, "", 0) }

type writer struct{ log *slog.Logger }

func (w writer) Write(b []byte) (int, error) {
	text := strings.TrimSpace(string(b))
	if strings.HasPrefix(text, "http: panic serving") || strings.HasPrefix(text, "http2: panic serving") {
		w.log.Error("request handler panicked", "err", text)
	} else {
		w.log.Debug(text)
	}
	return len(b), nil
}
