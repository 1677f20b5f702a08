package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"weft/cmd/weft/internal/settings"
	"weft/internal/hint"
)

// A launch hands its configuration to the router's process over a socket, whether it has started that process itself
// (launch_background.go) or through systemd (launch_handover.go):
//
//	launch → router   settings.Config
//	router → launch   launchResult
//	launch → router   true, to confirm the launch
//
// The router keeps running only after it has read the confirmation. If the launch is interrupted or killed, the
// socket closes without one and the router rolls back, so that no partial launch remains.

// launchResult is the router's answer to a launch: Ready with the launch message in Greeting, or an Error with Hints.
type launchResult struct {
	Ready    bool     `json:"Ready"`
	Greeting []string `json:"Greeting"`
	Error    string   `json:"Error"`
	Hints    []string `json:"Hints"`
}

var errRouterExited = errors.New("the router exited during startup")

// handOverConfig is the launch's side of the handshake. It sends config to the router's process, waits for the result,
// and confirms a successful start, without which the router would roll back. It closes conn.
func handOverConfig(
	ctx context.Context, conn io.ReadWriteCloser, config settings.Config,
) (greeting []string, err error) {
	defer conn.Close()
	// Closing the connection is what interrupts a blocked read.
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	var result launchResult
	if err = json.NewEncoder(conn).Encode(config); err == nil {
		err = json.NewDecoder(conn).Decode(&result)
	}
	if err == nil && result.Ready && ctx.Err() == nil {
		// This value is the confirmation.
		if err = json.NewEncoder(conn).Encode(true); err == nil {
			return result.Greeting, nil
		}
	}

	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		// The connection has broken, so the router has exited without reporting why.
		return nil, fail("`weft logs` shows why", "%w", errRouterExited)
	}
	return nil, hint.Wrap(errors.New(result.Error), result.Hints...)
}

// serveLaunch is the router's side of the handshake. It reads the configuration from conn, runs the router, and reports
// the result of its start. It closes conn once the launch has confirmed that result, or has exited.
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
	// Wait for the confirmation while the router starts. If the launch exits without sending one, cancel the router.
	go func() {
		defer conn.Close()
		var keepRunning bool
		var err error
		if decoder.Decode(&keepRunning) != nil || !keepRunning {
			err = errAbandoned
			cancel(err)
		}
		confirmed <- err
	}()

	log := s.newLogger(config)
	reportedReady := false
	// The callback runs once the router is ready. An error from it makes the router roll back.
	err := s.serveWithRetries(ctx, config, log, func(greeting []string) error {
		reportedReady = true
		if err := json.NewEncoder(conn).Encode(launchResult{Ready: true, Greeting: greeting}); err != nil {
			return errAbandoned
		}
		// Wait even after a signal: the launch may already have reported success.
		return <-confirmed
	})

	if err != nil && !reportedReady {
		// The launch prints this error. If it has exited, the caller still writes the error to the log.
		_ = json.NewEncoder(conn).Encode(launchResult{Error: err.Error(), Hints: hint.All(err)})
	}
	return err
}
