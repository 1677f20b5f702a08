package api

import (
	"context"
)

// Route is one operation of the API.
type Route struct {
	Method string // "GET", "POST", "PUT" or "DELETE"
	Path   string // a net/http ServeMux path with {wildcards}, such as "/name/{container}/{ip}"
	// ReadOnly marks a route that changes nothing and reveals no secret. Such GET routes are also served on the
	// loopback HTTP address. All others are served only on the UNIX socket.
	ReadOnly bool
	Handle   Handler
}

// Handler handles one request. Handlers run concurrently, and ctx is canceled when the client disconnects or the
// server stops.
//
// The result determines the response: nil is status 204, a string is text/plain, a [File] is sent verbatim, a
// [Stream] is streamed, and anything else is encoded as JSON. An error becomes {"error", "hint"}. Its status and
// hint come from the first errors in its chain with the methods Status() int and Hint() string. The default
// status is 500.
type Handler func(ctx context.Context, r *Request) (any, error)

// File is a response with an arbitrary content type. It is sent as it is, not as JSON.
type File struct {
	Type string `json:"-"` // for Content-Type, such as "text/css; charset=utf-8"
	Body []byte `json:"-"`
}

// Stream is an open-ended response of newline-delimited JSON values, or of server-sent events if the request has
// Accept: text/event-stream. Each value is flushed when it is written. The function must return when ctx is done
// or write fails. Its error is discarded.
type Stream func(ctx context.Context, write func(v any) error) error
