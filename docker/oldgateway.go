package docker

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"regexp"

	"github.com/moby/moby/client"
)

// Old Docker releases, such as 20.10, append a prefix length to an IPv6 gateway that the user did not specify, and
// store an --ip-range without one in a config-only network. The library then rejects the whole response, so one such
// network would hide all others. The methods here shadow the library's, and repeat such a request through a transport
// that corrects the response.

// NetworkList lists networks.
func (e *engine) NetworkList(ctx context.Context, o client.NetworkListOptions) (client.NetworkListResult, error) {
	return tolerateAddresses(e, func(c *client.Client) (client.NetworkListResult, error) {
		return c.NetworkList(ctx, o)
	})
}

// NetworkInspect describes a network.
func (e *engine) NetworkInspect(
	ctx context.Context, id string, o client.NetworkInspectOptions,
) (client.NetworkInspectResult, error) {
	return tolerateAddresses(e, func(c *client.Client) (client.NetworkInspectResult, error) {
		return c.NetworkInspect(ctx, id, o)
	})
}

func tolerateAddresses[T any](e *engine, call func(*client.Client) (T, error)) (T, error) {
	result, err := call(e.Client)
	// netip does not export the types of its errors.
	if err == nil || !regexp.MustCompile(`Parse(Addr|Prefix)\(`).MatchString(err.Error()) {
		return result, err
	}

	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return e.Dialer()(ctx) }
	transport := addressCorrector{&http.Transport{DialContext: dial, DisableKeepAlives: true}}
	c, err := client.New(client.WithHTTPClient(&http.Client{Transport: transport}),
		client.WithAPIVersion(e.ClientVersion()))
	if err != nil {
		return result, err
	}
	return call(c)
}

type addressCorrector struct{ next http.RoundTripper }

func (c addressCorrector) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := c.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}

	body = regexp.MustCompile(`("Gateway":"[0-9a-f:.]+)/\d+"`).ReplaceAll(body, []byte(`$1"`))
	body = regexp.MustCompile(`"IPRange":"[0-9a-fA-F:.]+"`).ReplaceAll(body, []byte(`"IPRange":""`))
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return resp, nil
}
