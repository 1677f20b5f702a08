package explain

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"weft/api"
	"weft/router/access"
)

// bridgesTimeout limits the requests to Docker for one assessment, so that they end within QueryTimeout.
const bridgesTimeout = 2 * time.Second

// judgeBridges adds Docker.BridgeHint to the assessment of each local source, if none of those has the target in its
// subnet. The two ends may then be meant to meet on a Compose network that is still a Docker bridge. It does nothing
// for a query that is marked as Outside.
func (ex *Explainer) judgeBridges(ctx context.Context, p access.Plan, q query, v *assessment) {
	reaches := func(s sourceDetails) bool { return s.Subnet.Contains(q.Target) }
	if q.Outside || slices.ContainsFunc(v.Sources, reaches) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, bridgesTimeout)
	defer cancel()
	for i, source := range q.Sources {
		if s := p.Target(source); s != nil {
			v.Sources[i].BridgeHint = ex.opts.Docker.BridgeHint(ctx, s.Key)
		}
	}
}

// withBridgeHint adds Docker.BridgeHint to the error that one of the ends is not on the mesh. It returns other errors
// unchanged.
func (ex *Explainer) withBridgeHint(ctx context.Context, p access.Plan, c connection, err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok || e.HTTPStatus != http.StatusNotFound {
		return err
	}

	// A source that is on the mesh is identified by its key. Any other is passed as it was typed.
	container := c.sourceArg
	for _, source := range c.sources {
		if s := p.Target(source.addr); s != nil {
			container = s.Key
		}
	}
	e.HintText = appendBridgeHint(e.HintText, ex.opts.Docker.BridgeHint(ctx, container))
	return err
}

// appendBridgeHint appends a hint about the source's bridges to the hint try, if there is one.
func appendBridgeHint(try, bridgeHint string) string {
	if bridgeHint == "" {
		return try
	}
	return try + "; if they should meet on a network that is still a bridge, " + bridgeHint
}
