package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"weft/api"
	"weft/cmd/weft/internal/settings"
)

// A launch hands its configuration to the router's process over a socket, whether it has started that process itself
// (background.go) or through systemd (handover.go):
//
//	launch → router   settings.Config
//	router → launch   launchResult
//	launch → router   true, to confirm the launch
//
// The router keeps running only after it has read the confirmation. If the launch is interrupted or killed, the
// socket closes without one and the router rolls back, so that no partial launch remains.

type launchResult struct {
	Ready    bool
	Greeting []string
	Error    string
	Hints    []string
}

var errRouterExited = errors.New("the router exited during startup")

// handOverConfig is the launch's side of the handshake. It closes conn.
func handOverConfig(ctx context.Context, conn io.ReadWriteCloser, config settings.Config) (greeting []string, err error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	var result launchResult
	if err = json.NewEncoder(conn).Encode(config); err == nil {
		err = json.NewDecoder(conn).Decode(&result)
	}
	if err == nil && result.Ready && ctx.Err() == nil {
		if err = json.NewEncoder(conn).Encode(true); err == nil {
			return result.Greeting, nil
		}
	}

	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		return nil, fail("`weft logs` shows why", "%w", errRouterExited)
	}
	return nil, &failure{err: errors.New(result.Error), hints: result.Hints}
}

// serveLaunch is the router's side of the handshake. It runs the router, and closes conn once the launch has
// confirmed or exited.
func (s *server) serveLaunch(ctx context.Context, conn io.ReadWriteCloser) error {
	decoder := json.NewDecoder(conn)
	var config settings.Config
	if err := decoder.Decode(&config); err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	for _, kv := range config.Env {
		name, value, _ := strings.Cut(kv, "=")
		if err := os.Setenv(name, value); err != nil {
			return fmt.Errorf("set %s: %w", name, err)
		}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	confirmed := make(chan error, 1)
	// This goroutine returns on confirmation, or when the launch exits.
	go func() {
		defer conn.Close()
		var stay bool
		var err error
		if decoder.Decode(&stay) != nil || !stay {
			err = errAbandoned
			cancel(err)
		}
		confirmed <- err
	}()

	log := s.newLogger(config)
	served := false
	err := s.serveWithRetries(ctx, config, log, func(greeting []string) error {
		served = true
		if err := json.NewEncoder(conn).Encode(launchResult{Ready: true, Greeting: greeting}); err != nil {
			return errAbandoned
		}
		// Wait even after a signal: the launch may already have reported success.
		return <-confirmed
	})

	if err != nil && !served {
		// run also writes the error to the log.
		_ = json.NewEncoder(conn).Encode(launchResult{Error: err.Error(), Hints: api.Hints(err)})
	}
	return err
}
