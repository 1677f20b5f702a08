package main

import (
	"context"
	"fmt"
	"time"
)

const (
	progressDelay    = 2 * time.Second // delay before the first progress message
	progressInterval = 5 * time.Second // interval between checks for a new reason
)

// callWithProgress runs a request that may have to wait, as for address space. If it is slow, the reason is printed on
// stderr, and again whenever it changes. Nothing is printed after callWithProgress has returned.
func (a *app) callWithProgress(ctx context.Context, call func(context.Context) error) error {
	done := make(chan error, 1)
	// This goroutine returns when ctx is canceled.
	go func() { done <- call(ctx) }()

	poll := time.NewTimer(progressDelay)
	defer poll.Stop()
	printed := ""
	for {
		select {
		case err := <-done:
			return err
		case <-poll.C:
			reason := a.describeWait(ctx)
			select {
			case err := <-done: // it finished while the reason was being fetched
				return err
			default:
			}

			if reason != printed {
				fmt.Fprint(a.stderr, reason)
				printed = reason
			}
			poll.Reset(progressInterval)
		}
	}
}

// describeWait asks the router what it is waiting for, and returns that with one item per line.
func (a *app) describeWait(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, progressDelay)
	defer cancel()
	status, err := a.client().Report(ctx)
	if err != nil {
		return "" // the request itself will report the error
	}

	out := ""
	if status.IPAM != nil && status.IPAM.Status != "" {
		out += fmt.Sprintf("weft: waiting for address space: %s\n", status.IPAM.Status)
	}
	for _, w := range status.Router.Waiting {
		out += fmt.Sprintf("weft: waiting: %s\n", w)
	}
	for _, p := range status.Router.Peers {
		if p.Error != "" {
			out += fmt.Sprintf("weft: waiting for %s: %s\n", p.Nickname, p.Error)
		}
	}
	if out == "" {
		out = "weft: waiting for the router\n"
	}
	return out
}

// printIfSlow prints text unless stop is called within progressDelay. stop waits for a print in progress.
func (a *app) printIfSlow(text string) (stop func()) {
	printed := make(chan struct{})
	t := time.AfterFunc(progressDelay, func() {
		defer close(printed)
		fmt.Fprint(a.stderr, text)
	})
	return func() {
		if !t.Stop() {
			<-printed
		}
	}
}
