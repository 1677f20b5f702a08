package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strings"
)

const (
	// MaxBody is the maximum size of a request body, in bytes.
	MaxBody = 1 << 20
	// maxDiscarded is how much of a larger body is read, so that its sender gets to see the refusal.
	maxDiscarded = 256 << 20
	// maxListLen is the maximum length of a list or map in a request, unless its field has the tag `list:"long"`.
	maxListLen = 1024
)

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
// misspelled option is not silently ignored, and lists that are too long. Its errors have status 400.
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
	return checkListLengths(reflect.ValueOf(into).Elem())
}

// WithBody returns a handler that decodes the request's body with [Request.DecodeJSON], and passes it to do.
func WithBody[In, Out any](do func(context.Context, In) (Out, error)) Handler {
	return func(ctx context.Context, r *Request) (any, error) {
		var in In
		if err := r.DecodeJSON(&in); err != nil {
			return nil, err
		}
		return do(ctx, in)
	}
}

// checkListLengths refuses a request with an overlong list, because handlers do work for each item or pair of items.
func checkListLengths(request reflect.Value) error {
	if request.Kind() != reflect.Struct {
		return nil
	}

	for field, value := range request.Fields() {
		isList := value.Kind() == reflect.Slice || value.Kind() == reflect.Map
		if isList && value.Len() > maxListLen && field.Tag.Get("list") != "long" {
			return BadRequest("pass fewer at a time", "the list %q has %d items, but the limit is %d",
				strings.ToLower(field.Name), value.Len(), maxListLen)
		}
	}
	return nil
}

// WantsJSON reports whether the caller's Accept header names application/json.
func (r *Request) WantsJSON() bool {
	return strings.Contains(strings.Join(r.httpRequest.Header.Values("Accept"), ","), "application/json")
}

// readBody reads the entire body before the handler runs. net/http detects a disconnect only after the body has
// been read, so a handler that ignored it would never be canceled.
func readBody(r *http.Request) ([]byte, error) {
	if r.Body == nil || r.ContentLength == 0 {
		return nil, nil
	}

	b, err := io.ReadAll(io.LimitReader(r.Body, MaxBody+1))
	if len(b) > MaxBody {
		// Most clients read no response until they have sent the whole request.
		_, _ = io.CopyN(io.Discard, r.Body, maxDiscarded)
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
