package routerclient

import (
	"context"
	"encoding/json"
	"net/url"

	"weft/api/doctor"
	"weft/api/report"
)

// Report returns the router's full state.
func (c Client) Report(ctx context.Context) (report.Report, error) {
	return call[report.Report](ctx, c, "GET", FullReport.path, nil)
}

// Doctor examines this host, and the host or container name unless that is empty. version is that of the caller.
func (c Client) Doctor(ctx context.Context, version, name string) ([]doctor.Result, error) {
	q := url.Values{"program": {version}}
	if name != "" {
		q.Set("name", name)
	}
	return call[[]doctor.Result](ctx, c, "GET", "/doctor?"+q.Encode(), nil)
}

// DoctorAccess explains whether source may connect to target, which is NAME:PORT[/udp].
func (c Client) DoctorAccess(ctx context.Context, source, target string) ([]doctor.Result, error) {
	q := url.Values{"source": {source}, "target": {target}}
	return call[[]doctor.Result](ctx, c, "GET", "/doctor/access?"+q.Encode(), nil)
}

// PingTarget is the first line of the response to GET /ping/{name}: the host whose path is measured.
type PingTarget struct {
	Peer      string `json:"peer"`
	Nickname  string `json:"nickname,omitempty"`
	Container string `json:"container,omitempty"` // the requested name, if it is a container
}

// PingResult is each subsequent line.
type PingResult struct {
	Seq      int     `json:"seq"`
	Ms       float64 `json:"ms,omitempty"`       // RTT; 0: no reply
	Path     string  `json:"path,omitempty"`     // "direct", "relay", "tcp", or none
	Endpoint string  `json:"endpoint,omitempty"` // as in `weft status connections`
}

// PingLine is a line of either kind. Seq is 0 in the first.
type PingLine struct {
	PingTarget
	PingResult
}

// Ping pings a host, or the host of a container, and calls f for each line until f fails or ctx is done.
func (c Client) Ping(ctx context.Context, name string, f func(Response[PingLine]) error) error {
	return c.api.Lines(ctx, "/ping/"+url.PathEscape(name), func(raw json.RawMessage) error {
		line, err := decodeResponse[PingLine](raw)
		if err != nil {
			return err
		}
		return f(line)
	})
}
