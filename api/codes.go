package api

import (
	"errors"
	"strings"
)

// ErrorCode identifies a condition that callers must tell apart from other errors with the same HTTP status. Codes are
// stable, whereas messages and hints may be reworded.
type ErrorCode string

// The codes of error responses.
const (
	CodeUnknownOperation ErrorCode = "unknown-operation" // this release has no such route
	CodeSocketOnly       ErrorCode = "socket-only"       // the loopback address does not serve the route
	CodeRestarting       ErrorCode = "restarting"        // repeat the request for the next router
	CodeStopping         ErrorCode = "stopping"          // the router's shutdown has canceled the request
)

// CodeOf returns the first code in err's chain, or "" if there is none.
func CodeOf(err error) ErrorCode {
	e, ok := errors.AsType[*Error](err)
	switch {
	case !ok:
		return ""
	case e.Reason != "":
		return e.Reason
	}
	return CodeOf(e.Err)
}

// legacyCode derives the code from the message of release 0.5.0 or earlier, which sends none. No other code may match
// the text of an API error.
func legacyCode(message string) ErrorCode {
	switch {
	case strings.HasPrefix(message, "there is no operation "):
		return CodeUnknownOperation
	case strings.HasSuffix(message, " is not served on this address, which is read-only"):
		return CodeSocketOnly
	case message == "the router restarts to join another mesh", message == "the router is restarting with new settings":
		return CodeRestarting
	case message == "the router is stopping":
		return CodeStopping
	}
	return ""
}
