// Package healthcheck runs TCP and HTTP health checks against addresses outside the mesh, from the host's own network
// namespace. It knows nothing about DNS records or storage: a [Monitor] probes the targets that it is given, and
// reports when a result changes.
package healthcheck

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	probeTimeout   = 2 * time.Second // of one probe
	maxCheckLen    = 256
	maxHeaderBytes = 64 << 10
	maxReasonLen   = 200
)

// Check is a parsed health check. The zero value means no check.
type Check struct {
	port uint16
	path string // with the query; empty for TCP
}

// Parse parses tcp:PORT or http:PORT[/PATH].
func Parse(text string) (Check, error) {
	if len(text) > maxCheckLen {
		return Check{}, fmt.Errorf("a health check is limited to %d bytes", maxCheckLen)
	}

	kind, rest, _ := strings.Cut(text, ":")
	portText, path, hasPath := strings.Cut(rest, "/")
	port, err := strconv.ParseUint(portText, 10, 16)
	known := kind == "http" || (kind == "tcp" && !hasPath)
	if err != nil || port == 0 || !known {
		return Check{}, fmt.Errorf("invalid health check %q: expected tcp:PORT or http:PORT/PATH", text)
	}

	c := Check{port: uint16(port)}
	if kind == "tcp" {
		return c, nil
	}

	// The path goes into the request line as it is, so it must be printable ASCII without spaces or a fragment.
	c.path = "/" + path
	needsEscape := func(r rune) bool { return r <= ' ' || r > '~' || r == '#' }
	if _, err := url.ParseRequestURI(c.path); err != nil || strings.ContainsFunc(path, needsEscape) {
		return Check{}, fmt.Errorf("invalid health check %q: the path must be percent-encoded", text)
	}
	return c, nil
}

// String returns the check in the syntax of [Parse].
func (c Check) String() string {
	switch {
	case c == Check{}:
		return ""
	case c.path == "":
		return fmt.Sprint("tcp:", c.port)
	}
	return fmt.Sprintf("http:%d%s", c.port, c.path)
}

// Target is an address under one of its names.
type Target struct {
	Name string // for the HTTP Host header; may have a trailing dot or be a wildcard
	Addr netip.Addr
}

// probe runs the check once. It returns the reason for a failure, or "".
func (c Check) probe(ctx context.Context, t Target, timeout time.Duration) string {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	to := netip.AddrPortFrom(t.Addr, c.port).String()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", to)
	if err == nil {
		defer conn.Close()
		// A TCP check has no path, and has passed once the connection is accepted.
		if c.path != "" {
			err = c.probeHTTP(ctx, conn, t.Name)
		}
	}
	if err == nil {
		return ""
	}

	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return fmt.Sprint("no response within ", timeout)
	}
	if e, ok := errors.AsType[*net.OpError](err); ok {
		err = e.Err // without the addresses
	}
	// The error may quote the response, so its length is limited.
	return fmt.Sprintf("%.*s", maxReasonLen, err)
}

// probeHTTP sends the HTTP request over conn. Like a Kubernetes probe, it accepts any status from 200 to 399. A bare
// Transport follows no redirect and uses no proxy, so the check reaches only its target.
func (c Check) probeHTTP(ctx context.Context, conn net.Conn, name string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+conn.RemoteAddr().String()+c.path, nil)
	if err != nil {
		return err
	}

	// A server with virtual hosts needs the record's name. A wildcard is no valid host name, so the address is sent
	// instead.
	if !strings.HasPrefix(name, "*") {
		req.Host = net.JoinHostPort(strings.TrimSuffix(name, "."), strconv.Itoa(int(c.port)))
	}
	req.Header.Set("User-Agent", "weft-health-check")

	// The transport gets the connection that is already open, instead of dialing.
	transport := &http.Transport{
		DialContext:            func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: maxHeaderBytes,
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	resp.Body.Close()

	if resp.StatusCode < http.StatusOK || resp.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("HTTP status %d", resp.StatusCode)
	}
	return nil
}
