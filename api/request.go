package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// MaxBody is the maximum size of a request body, in bytes.
const MaxBody = 1 << 20

// Request is an HTTP request as passed to a [Handler].
type Request struct {
	httpRequest *http.Request
	body        []byte
}

// Path returns the value of a {wildcard} of the route's path, unescaped.
func (r *Request) Path(name string) string { return r.httpRequest.PathValue(name) }

// Query returns the first value of a query parameter, or "".
func (r *Request) Query(name string) string { return r.httpRequest.URL.Query().Get(name) }

// QueryAll returns all values of a query parameter, in order.
func (r *Request) QueryAll(name string) []string { return r.httpRequest.URL.Query()[name] }

// DecodeJSON decodes the request body into into. It rejects an empty body, trailing data and unknown fields, so that a
// misspelled option is not silently ignored. Its errors have status 400.
func (r *Request) DecodeJSON(into any) error {
	if len(bytes.TrimSpace(r.body)) == 0 {
		return BadRequest("", "request body is empty; expected a JSON object")
	}

	d := json.NewDecoder(bytes.NewReader(r.body))
	d.DisallowUnknownFields()
	err := d.Decode(into)
	if err == nil {
		if _, more := d.Token(); !errors.Is(more, io.EOF) {
			err = errors.New("unexpected data after the JSON value")
		}
	}
	if err != nil {
		return &Error{HTTPStatus: http.StatusBadRequest, Err: fmt.Errorf("parse request body: %w", err)}
	}
	return nil
}

// WantsJSON reports whether the caller's Accept header names application/json.
func (r *Request) WantsJSON() bool {
	return strings.Contains(strings.Join(r.httpRequest.Header.Values("Accept"), ","), "application/json")
}

// readBody reads the entire body before the handler runs. net/http detects a disconnect only after the body has
// been read, so a handler that ignored it would never be canceled.
func readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	if r.Body == nil || r.ContentLength == 0 {
		return nil, nil
	}

	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, MaxBody))
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, &Error{
			HTTPStatus: http.StatusRequestEntityTooLarge,
			Msg:        fmt.Sprintf("request body is larger than %d bytes", MaxBody),
		}
	}
	if err != nil {
		return nil, &Error{HTTPStatus: http.StatusBadRequest, Err: fmt.Errorf("read request body: %w", err)}
	}
	return b, nil
}
