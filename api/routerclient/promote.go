package routerclient

import "context"

// PromoteRequest is the body of POST /promote.
type PromoteRequest struct {
	Containers []string `json:"containers"`      // names or IDs
	Force      bool     `json:"force,omitempty"` // supersede even a copy that runs and is reachable
}

// Promoted is the response to POST /promote.
type Promoted struct {
	Services []Promotion `json:"services"`
	Unaware  []string    `json:"unaware"` // the nicknames of the hosts that have not confirmed the news
	Warnings []string    `json:"warnings,omitempty"`
}

// Promotion describes a service that now has its home on this host.
type Promotion struct {
	Service    string   `json:"service"`    // PROJECT/SERVICE
	Superseded []string `json:"superseded"` // the nicknames of the hosts whose copies lose their name
}

// Promote makes this host the home of the containers' Compose services, or of none if it fails.
func (c Client) Promote(ctx context.Context, req PromoteRequest) (Promoted, error) {
	return call[Promoted](ctx, c, "POST", "/promote", req)
}
