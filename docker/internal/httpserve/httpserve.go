// Package httpserve runs the HTTP servers of the Docker plugin and the proxy.
package httpserve

import (
	"context"
	"net"
	"net/http"
	"time"
)

// Run serves until ctx is canceled. It then gives requests in progress a second to respond, and closes their
// connections. It returns an error only if serving has failed before that.
func Run(ctx context.Context, srv *http.Server, listener net.Listener) error {
	shutdownDone := make(chan struct{})
	go func() {
		defer close(shutdownDone)
		<-ctx.Done()
		graceCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()

		// Connections that clients keep open are not an error.
		_ = srv.Shutdown(graceCtx)
		_ = srv.Close()
	}()

	err := srv.Serve(listener)
	if ctx.Err() == nil {
		return err
	}

	<-shutdownDone
	return nil
}
