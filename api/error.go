package api

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"

	"weft/internal/abridge"
	"weft/internal/hint"
)

// Error is an error with an HTTP status and a hint. Handlers may return it, or any other error with the methods
// Status() int and Hint() string. [Client.Do] returns it for error responses.
type Error struct {
	Msg        string // the message, in the style of a Go error; may be empty
	HintText   string // how to resolve the error, often a command; may be empty
	Err        error  // the cause; may be nil
	HTTPStatus int    // HTTP status; 0 counts as 500

	Code ErrorCode // the response's field "code"; may be empty
}

// BadRequest returns an [Error] with status 400.
func BadRequest(tip, format string, args ...any) *Error {
	return &Error{Msg: fmt.Sprintf(format, args...), HintText: tip, HTTPStatus: http.StatusBadRequest}
}

// NotFound returns an [Error] with status 404.
func NotFound(tip, format string, args ...any) *Error {
	return &Error{Msg: fmt.Sprintf(format, args...), HintText: tip, HTTPStatus: http.StatusNotFound}
}

// Conflict returns an [Error] with status 409.
func Conflict(tip, format string, args ...any) *Error {
	return &Error{Msg: fmt.Sprintf(format, args...), HintText: tip, HTTPStatus: http.StatusConflict}
}

// Unavailable returns an [Error] with status 503, for a request that may succeed later.
func Unavailable(tip, format string, args ...any) *Error {
	return &Error{Msg: fmt.Sprintf(format, args...), HintText: tip, HTTPStatus: http.StatusServiceUnavailable}
}

func (e *Error) Error() string {
	switch {
	case e.Err == nil:
		return e.Msg
	case e.Msg == "":
		return e.Err.Error()
	}
	return e.Msg + ": " + e.Err.Error()
}

func (e *Error) Unwrap() error { return e.Err }

// Hint returns advice on resolving the error.
func (e *Error) Hint() string { return e.HintText }

// Status returns the error's HTTP status code.
func (e *Error) Status() int {
	return cmp.Or(e.HTTPStatus, http.StatusInternalServerError)
}

// Describe formats an error and its hints as one line of bounded length. It returns "" for nil.
func Describe(err error) string {
	if err == nil {
		return ""
	}
	text := strings.ReplaceAll(err.Error(), "\n", "; ")
	if hints := hint.Line(err); hints != "" {
		text += "; try: " + hints
	}
	return abridge.Message(text)
}
