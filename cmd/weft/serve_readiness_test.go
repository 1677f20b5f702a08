package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"weft/internal/wait"
)

// slowJoiner is a daemon that takes a second to become ready, and whose target answers after a delay.
type slowJoiner struct {
	daemon
	delay  time.Duration
	answer error
}

func (slowJoiner) Ready() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (slowJoiner) WaitHostDNS(ctx context.Context) { _ = wait.Sleep(ctx, time.Second) }

func (d slowJoiner) WaitJoined(ctx context.Context) error {
	if wait.Sleep(ctx, d.delay) != nil {
		return nil
	}
	return d.answer
}

func TestSignalDuringLaunch(t *testing.T) {
	t.Setenv(notifyVariable, "")
	const beforeReady, afterReady = time.Second / 2, 2 * time.Second
	silent := slowJoiner{delay: time.Minute}
	accepting := slowJoiner{delay: 2 * time.Second}
	refusing := slowJoiner{delay: 2 * time.Second, answer: errors.New("wrong secret")}

	for _, c := range []struct {
		name          string
		byManager     bool
		target        slowJoiner
		signal, stops time.Duration // in virtual time
		kept          bool
	}{
		{"silent target", true, silent, afterReady, afterReady + launchGrace, true},
		{"accepted", true, accepting, afterReady, 3 * time.Second, true},
		{"refused", true, refusing, afterReady, 3 * time.Second, false},
		{"before the start", true, silent, 0, 0, false},
		{"before readiness", true, silent, beforeReady, beforeReady, false},
		{"after the launch", true, silent, time.Hour, time.Hour, true},
		{"without a service manager", false, silent, afterReady, afterReady, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			signal, cancel := context.WithTimeout(t.Context(), c.signal)
			defer cancel()
			ctx, stop := withShutdown(signal, c.byManager)
			defer stop.cancelNow()

			kept := false
			err := finishLaunch(ctx, c.target, stop, func() error {
				kept = true
				return nil
			})
			<-ctx.Done()
			if took := time.Since(began); kept != c.kept || took != c.stops || !errors.Is(err, c.target.answer) {
				t.Errorf("%s: stopped after %v with the error %v; launch kept: %v", c.name, took, err, kept)
			}
		})
	}
}
