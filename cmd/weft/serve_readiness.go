package main

import (
	"context"
	"time"
)

// launchGrace is how long a launch continues after a signal, once it has reported readiness. A reachable peer refuses a
// wrong secret or a clone in that time.
const launchGrace = 3 * time.Second

// finishLaunch reports readiness to systemd, waits until the router has joined its mesh, and calls started. ctx and
// stop come from withShutdown.
//
// Readiness precedes the join, because Docker starts after the unit, and the launch waits for Docker. A service manager
// may restart a ready unit immediately, which must not undo the launch. So the shutdown is postponed in between.
func finishLaunch(ctx context.Context, d daemon, stop *shutdownRelay, started func() error) error {
	select {
	case <-d.Ready():
	case <-ctx.Done():
		return nil
	}
	// The units that start after this one may need the host's DNS.
	d.WaitHostDNS(ctx)

	resume := stop.postpone()
	defer resume()
	if err := notifyOnce(); err != nil {
		return err
	}

	// A stop must stay quick, even if no target responds or Docker hangs. So after a request to stop, the join gets
	// only launchGrace longer.
	joinCtx, cancelJoin := context.WithCancel(ctx)
	defer cancelJoin()
	unwatch := stop.onRequest(func() { time.AfterFunc(launchGrace, cancelJoin) })
	defer unwatch()
	if err := d.WaitJoined(joinCtx); err != nil {
		return err
	}

	if ctx.Err() != nil {
		return nil
	}
	return started()
}

// shutdownRelay forwards a request to stop, such as a signal, to the context of a router and its API. It can hold the
// request back for a while.
type shutdownRelay struct {
	cancelNow      context.CancelFunc                   // cancels that context, even while requests are postponed
	onRequest      func(f func()) (unwatch func() bool) // like [context.AfterFunc]
	stopForwarding func() bool                          // stops the forwarding; nil if it cannot be postponed
}

// withShutdown returns a context that is canceled with request. If mayPostpone is set, postpone can delay that.
func withShutdown(request context.Context, mayPostpone bool) (ctx context.Context, s *shutdownRelay) {
	s = &shutdownRelay{onRequest: func(f func()) func() bool { return context.AfterFunc(request, f) }}

	// Forwarding is asynchronous, so an earlier request must cancel the context directly.
	if !mayPostpone || request.Err() != nil {
		ctx, s.cancelNow = context.WithCancel(request)
		return ctx, s
	}

	ctx, s.cancelNow = context.WithCancel(context.WithoutCancel(request))
	s.stopForwarding = s.onRequest(s.cancelNow)
	return ctx, s
}

// postpone holds back a later request until resume is called. It works only once.
func (s *shutdownRelay) postpone() (resume func()) {
	if s.stopForwarding == nil || !s.stopForwarding() {
		return func() {}
	}
	return func() { s.onRequest(s.cancelNow) }
}
