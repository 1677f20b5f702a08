// Package peerlog adds the nicknames of hosts to log lines that identify them by ID, so that the components that log
// need not know any nickname. It keeps no state.
package peerlog

import (
	"context"
	"log/slog"

	"weft/peer"
)

// nicknameKeys maps the attributes that hold a host's ID to the attribute for its nickname.
var nicknameKeys = map[string]string{
	"peer":    "nickname",
	"relay":   "relay_nickname",
	"creator": "creator_nickname",
}

// New returns a logger that writes to log. nickname returns "" for an unknown host. It is called with the locks of any
// component held, so it must take none.
func New(log *slog.Logger, nickname func(peer.ID) string) *slog.Logger {
	return slog.New(handler{log.Handler(), nickname})
}

type handler struct {
	slog.Handler
	nicknameOf func(peer.ID) string
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.nicknameOf}
}
func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.nicknameOf}
}

// Handle copies the record, and adds a nickname after each attribute with a host's ID, unless the record has one
// already.
func (h handler) Handle(ctx context.Context, r slog.Record) error {
	hasKey := map[string]bool{}
	for a := range r.Attrs {
		hasKey[a.Key] = true
	}

	out := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	for a := range r.Attrs {
		out.AddAttrs(a)
		nicknameKey := nicknameKeys[a.Key]
		if nicknameKey == "" || hasKey[nicknameKey] {
			continue
		}
		if id, err := peer.ParseID(a.Value.String()); err == nil {
			if name := h.nicknameOf(id); name != "" {
				out.AddAttrs(slog.String(nicknameKey, name))
			}
		}
	}
	return h.Handler.Handle(ctx, out)
}
