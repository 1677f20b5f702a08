package demo

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// The demo's workloads: a minimal web server and its client.

// Respond serves the page of the workload name on host until ctx is done.
func Respond(ctx context.Context, host, name string) error {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", ":"+port)
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}

	page := fmt.Sprintf("%s on %s says hello\n", name, host)
	respond := func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, page, strings.Repeat(pageMarker+"\n", 20))
	}
	s := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(respond)}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	if err := s.Serve(l); err != http.ErrServerClosed {
		return fmt.Errorf("serve: %w", err)
	}
	return nil
}

// meshClient returns an HTTP client that queries weft's DNS server directly. A workload has no /etc/resolv.conf of its
// own if the machine has neither that file nor overlayfs.
func meshClient() *http.Client {
	dialDNS := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, "169.254.53.1:53")
	}
	dialer := net.Dialer{Resolver: &net.Resolver{PreferGo: true, Dial: dialDNS}}
	return &http.Client{Transport: &http.Transport{DialContext: dialer.DialContext}}
}

// Fetch fetches a page from a workload by its DNS name, checks that it is the demo's page, and prints one line about it
// to out.
func Fetch(ctx context.Context, out io.Writer, url string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("parse URL: %w", err)
	}

	startedAt := time.Now()
	res, err := meshClient().Do(req)
	if err != nil {
		return fmt.Errorf("fetch: %w", err)
	}
	defer res.Body.Close()

	body, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	if err != nil {
		return fmt.Errorf("read page: %w", err)
	}
	firstLine, _, _ := strings.Cut(string(body), "\n")
	if res.StatusCode != http.StatusOK || !strings.Contains(string(body), pageMarker) {
		return fmt.Errorf("fetch %s: %s: unexpected page content", url, res.Status)
	}

	ms := float64(time.Since(startedAt).Microseconds()) / 1000
	_, err = fmt.Fprintf(out, "%s and got %q (%d bytes, %.1f ms)\n", url, firstLine, len(body), ms)
	return err
}
