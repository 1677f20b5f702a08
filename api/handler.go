package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"weft/internal/abridge"
	"weft/internal/hint"
)

// writeTimeout is how long a caller may take to read a response.
const writeTimeout = 30 * time.Second

// contentPolicy restricts the web UI to same-origin resources, and forbids framing it.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// errorBody is the JSON body of an error response.
type errorBody struct {
	Error string    `json:"error"`
	Hint  string    `json:"hint,omitempty"`
	Code  ErrorCode `json:"code,omitempty"`
}

// serveHandler runs one handler, writes its result, and returns the HTTP status.
func serveHandler(h Handler, w http.ResponseWriter, r *http.Request, log *slog.Logger) int {
	// A browser can reach the loopback address, so keep other websites from embedding or reinterpreting responses.
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Content-Security-Policy", contentPolicy)
	w.Header().Set("Cross-Origin-Resource-Policy", "same-origin")

	body, err := readBody(r)
	var result any
	if err == nil {
		result, err = callHandler(h, &Request{httpRequest: r, body: body}, log)
	}
	if stream, ok := result.(Stream); ok && err == nil {
		return serveStream(stream, w, r)
	}

	code, contentType, out := encodeResult(result, err)
	// The server has no WriteTimeout, because handlers may block for long. So the deadline starts here.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
	if contentType != "" {
		w.Header().Set("Content-Type", contentType)
	}
	w.WriteHeader(code)
	_, _ = w.Write(out) // the client may have disconnected
	return code
}

// serveStream sends a stream as newline-delimited JSON, or as server-sent events if the client accepts them. A
// client that stops reading for writeTimeout is disconnected.
func serveStream(stream Stream, w http.ResponseWriter, r *http.Request) int {
	controller := http.NewResponseController(w)
	contentType, linePrefix, lineSuffix := "application/x-ndjson", "", "\n"
	if strings.Contains(r.Header.Get("Accept"), "text/event-stream") {
		contentType, linePrefix, lineSuffix = "text/event-stream", "data: ", "\n\n"
	}
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(http.StatusOK)

	// The status has been sent, so the stream's error cannot be reported.
	_ = stream(r.Context(), func(v any) error {
		line, err := json.Marshal(v)
		if err != nil {
			return fmt.Errorf("encode line: %w", err)
		}

		_ = controller.SetWriteDeadline(time.Now().Add(writeTimeout))
		if _, err := w.Write(slices.Concat([]byte(linePrefix), line, []byte(lineSuffix))); err != nil {
			return err
		}
		return controller.Flush()
	})
	return http.StatusOK
}

// callHandler runs the handler and converts a panic into an error, so that a bug in one route cannot take down DNS and
// IPAM.
func callHandler(h Handler, r *Request, log *slog.Logger) (result any, err error) {
	defer func() {
		if p := recover(); p != nil {
			log.Error("operation panicked", "method", r.httpRequest.Method, "path", r.httpRequest.URL.Path,
				"err", fmt.Sprint(p), "stack", string(debug.Stack()))
			result, err = nil, &Error{
				HintText: "this is a bug in weft; the router's log has the details",
				Err:      fmt.Errorf("%s %s: internal error", r.httpRequest.Method, r.httpRequest.URL.Path),
			}
		}
	}()

	return h(r.httpRequest.Context(), r)
}

// errStopping is the response to a request that was canceled by the router's shutdown.
var errStopping = &Error{
	Msg:        "the router is stopping",
	HintText:   "retry the command after `weft start`",
	HTTPStatus: http.StatusServiceUnavailable,
	Code:       CodeStopping,
}

// statusError is an error that chooses its HTTP status.
type statusError interface {
	error
	Status() int
}

// encodeResult converts a handler's result or error into a response, by the rules of [Handler].
func encodeResult(result any, err error) (code int, contentType string, body []byte) {
	// Either the client or the router's shutdown has canceled the request. A client that has done so reads no response,
	// so the response can assume a shutdown.
	if errors.Is(err, context.Canceled) {
		err = errStopping
	}

	if err == nil {
		switch v := result.(type) {
		case nil:
			return http.StatusNoContent, "", nil
		case string:
			return http.StatusOK, "text/plain; charset=utf-8", []byte(v)
		case File:
			return http.StatusOK, v.Type, v.Body
		}
		if body, err = json.Marshal(result); err == nil {
			return http.StatusOK, "application/json", append(body, '\n')
		}
		err = fmt.Errorf("encode response: %w", err)
	}

	code = http.StatusInternalServerError
	switch s, ok := errors.AsType[statusError](err); {
	case ok:
		code = s.Status()
	case errors.Is(err, context.DeadlineExceeded):
		code = http.StatusServiceUnavailable
	}
	if code < http.StatusBadRequest || code > 599 {
		// An error must have an error status, or the client could take it for success.
		code = http.StatusInternalServerError
	}

	resp := errorBody{Error: abridge.Message(err.Error()), Code: CodeOf(err), Hint: abridge.Message(hint.First(err))}
	body, _ = json.Marshal(resp) // only strings: cannot fail
	return code, "application/json", append(body, '\n')
}
