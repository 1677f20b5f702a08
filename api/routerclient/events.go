package routerclient

import (
	"context"
	"net/url"
	"time"

	"weft/api/report"
)

// Events returns the mesh's events that are at most maxAge old and mention name, if that is not empty. cursor is empty,
// or that of the last response. Like a [Listing], it needs no root.
func (c Client) Events(ctx context.Context, maxAge time.Duration, name, cursor string) (out report.Events, err error) {
	query := url.Values{"since": {maxAge.String()}, "name": {name}, "cursor": {cursor}}
	err = c.api.Read(ctx, "/events?"+query.Encode(), &out)
	return out, err
}
