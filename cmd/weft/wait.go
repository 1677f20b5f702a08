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

// callWithProgress runs a request that may have to wait for address space, and reports the reason on stderr. It prints
// nothing after it returns.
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
			why := a.describeWait(ctx)
			select {
			case err := <-done: // it finished while the reason was being fetched
				return err
			default:
			}

			if why != printed {
				fmt.Fprint(a.stderr, why)
				printed = why
			}
			poll.Reset(progressInterval)
		}
	}
}

// describeWait describes what the router is waiting for, one item per line.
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
