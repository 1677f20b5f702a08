package main

import (
	"context"
	"log/slog"

	"weft/api"
)

// logLevelRoutes returns the API routes that get and set the log level of a running router.
func logLevelRoutes(level *slog.LevelVar) []api.Route {
	return []api.Route{
		{
			Method:   "GET",
			Path:     "/log-level",
			ReadOnly: true,
			Handle: func(context.Context, *api.Request) (any, error) {
				return level.Level().String() + "\n", nil
			},
		},
		{
			Method: "PUT",
			Path:   "/log-level",
			Handle: func(_ context.Context, r *api.Request) (any, error) {
				var in struct {
					Level string `json:"level"`
				}
				if err := r.DecodeJSON(&in); err != nil {
					return nil, err
				}

				if err := level.UnmarshalText([]byte(in.Level)); err != nil {
					return nil, api.BadRequest("debug, info, warn or error", "%q is not a log level", in.Level)
				}
				return nil, nil
			},
		},
	}
}
