package docker

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"

	"github.com/moby/moby/client"
)

// Old Docker releases, such as 20.10, append a prefix length to an IPv6 gateway that the user did not specify. The
// library then rejects the whole response, so one such network would hide all others. The methods here shadow the
// library's, and repeat such a request through a transport that corrects the response.

// NetworkList lists networks.
func (e *engine) NetworkList(ctx context.Context, o client.NetworkListOptions) (client.NetworkListResult, error) {
	return tolerateGateways(e, func(c *client.Client) (client.NetworkListResult, error) {
		return c.NetworkList(ctx, o)
	})
}

// NetworkInspect describes a network.
func (e *engine) NetworkInspect(
	ctx context.Context, id string, o client.NetworkInspectOptions,
) (client.NetworkInspectResult, error) {
	return tolerateGateways(e, func(c *client.Client) (client.NetworkInspectResult, error) {
		return c.NetworkInspect(ctx, id, o)
	})
}

func tolerateGateways[T any](e *engine, call func(*client.Client) (T, error)) (T, error) {
	result, err := call(e.Client)
	if err == nil || !strings.Contains(err.Error(), "ParseAddr(") { // netip does not export the error's type
		return result, err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return e.Dialer()(ctx) }
	transport := gatewayCorrector{&http.Transport{DialContext: dial, DisableKeepAlives: true}}
	c, err := client.New(client.WithHTTPClient(&http.Client{Transport: transport}),
		client.WithAPIVersion(e.ClientVersion()))
	if err != nil {
		return result, err
	}
	return call(c)
}

type gatewayCorrector struct{ next http.RoundTripper }

func (g gatewayCorrector) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := g.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	body = regexp.MustCompile(`("Gateway":"[0-9a-f:.]+)/\d+"`).ReplaceAll(body, []byte(`$1"`))
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return resp, nil
}
