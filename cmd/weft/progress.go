package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"weft/internal/wait"
)

const (
	progressDelay    = 2 * time.Second // delay before the first progress message
	progressInterval = 5 * time.Second // interval between checks for a new reason
)

// goUntilStopped runs f in a goroutine. stop cancels its context, and waits for it to return.
func goUntilStopped(ctx context.Context, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { f(ctx) })
	return func() {
		cancel()
		wg.Wait()
	}
}

// showProgress accompanies a request that may have to wait, as for address space. If it is slow, the reason is printed
// on stderr, and again whenever it changes. Nothing is printed once stop has returned.
func (a *app) showProgress(ctx context.Context) (stop func()) {
	return goUntilStopped(ctx, func(running context.Context) {
		printed := ""
		for delay := progressDelay; wait.Sleep(running, delay) == nil; delay = progressInterval {
			// The request may finish while the reason is being fetched.
			if reason := a.describeWait(ctx); reason != printed && running.Err() == nil {
				fmt.Fprint(a.stderr, reason)
				printed = reason
			}
		}
	})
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
