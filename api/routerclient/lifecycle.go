package routerclient

import "context"

// Probe sends a trivial request, to find out whether the router responds.
func (c Client) Probe(ctx context.Context) error {
	return c.api.Do(ctx, "GET", "/domain", nil, new(string))
}

// Prime blocks until the host can allocate addresses. With alone, the host trusts its state without synchronizing it.
func (c Client) Prime(ctx context.Context, alone bool) error {
	path := "/ring"
	if alone {
		path += "?alone=true"
	}
	return c.api.Do(ctx, "GET", path, nil, nil)
}

// ResetRequest is the body of POST /reset.
type ResetRequest struct {
	Force bool `json:"force"`
}

// Shutdown is the response to POST /stop and POST /reset. It is usually empty.
type Shutdown struct {
	Warnings []string `json:"warnings,omitempty"`
	Networks []string `json:"networks,omitempty"` // those that Docker keeps after a reset
}

// Stop takes the tunnels down. The router exits after it has responded.
func (c Client) Stop(ctx context.Context) (Shutdown, error) {
	return call[Shutdown](ctx, c, "POST", "/stop", nil)
}

// Reset takes the host out of its mesh. The router exits after it has responded.
func (c Client) Reset(ctx context.Context, req ResetRequest) (Shutdown, error) {
	return call[Shutdown](ctx, c, "POST", "/reset", req)
}

// Settings decodes the settings in force into out. Command weft is both ends of this route, and declares its types.
func (c Client) Settings(ctx context.Context, out any) error {
	return c.api.Do(ctx, "GET", "/settings", nil, out)
}

// ChangeSettings requests a change, and decodes the result into out. See [Client.Settings] for the types.
func (c Client) ChangeSettings(ctx context.Context, change, out any) error {
	return c.api.Do(ctx, "POST", "/settings", change, out)
}
