// Package routerclient is the typed client of the router's API, which the CLI, the CNI and Podman plugins and weft-kube
// use. It has their paths, and the request and response types that the router's handlers share with them.
// docs/api.md describes the routes, and package api is the transport.
//
// The router may be of an earlier release, and rejects a request with a field that it does not know. So a field that is
// added to a request must be omitted while it is empty.
//
// Only the calls in listing.go work without root. The package has no state and starts no goroutine.
package routerclient

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"

	"weft/api"
)

// Socket returns the path of the router's API socket in a run directory.
func Socket(runDir string) string { return filepath.Join(runDir, "weft.sock") }

// Client calls one router, and is safe for concurrent use. Errors are those of [api.Client.Do].
type Client struct{ api *api.Client }

// New returns a client for the router whose socket is in runDir. It does not connect yet.
func New(runDir string) Client { return Client{api.NewClient(Socket(runDir))} }

// Process returns a handle to the router's process, which the caller must close.
func (c Client) Process(ctx context.Context) (*api.Process, error) { return c.api.Process(ctx) }

// Response is a response that --json prints as the router sent it, including fields that this release does not know.
type Response[T any] struct {
	Value T
	Raw   json.RawMessage // empty if the response has no body
}

// Warnings is a response that has nothing but warnings.
type Warnings struct {
	Warnings []string `json:"warnings"`
}

// call sends a request and decodes the response. An empty response yields the zero value.
func call[T any](ctx context.Context, c Client, method, path string, in any) (out T, err error) {
	err = c.api.Do(ctx, method, path, in, &out)
	return out, err
}

// callRaw is like call, but also keeps the bytes of the response.
func callRaw[T any](ctx context.Context, c Client, method, path string, in any) (Response[T], error) {
	raw, err := call[json.RawMessage](ctx, c, method, path, in)
	if err != nil || len(raw) == 0 {
		return Response[T]{}, err
	}
	return decodeResponse[T](raw)
}

func decodeResponse[T any](raw json.RawMessage) (Response[T], error) {
	out := Response[T]{Raw: raw}
	if err := json.Unmarshal(raw, &out.Value); err != nil {
		return out, fmt.Errorf("read response: %w", err)
	}
	return out, nil
}
