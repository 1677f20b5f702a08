package catalog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"reflect"
	"strconv"
	"time"

	"weft/api"
)

const (
	defaultWait  = 5 * time.Minute // as in Consul
	maxWait      = 10 * time.Minute
	writeTimeout = 30 * time.Second
)

// query holds the parameters of a request.
type query struct {
	knownIndex  uint64 // block while this is the current index; 0: do not block
	waitTime    time.Duration
	tags        []string
	onlyPassing bool
}

// parseQuery rejects the parameters that would change Consul's answer but not this one. It ignores the rest, such
// as consistency modes and tokens.
func parseQuery(raw string) (q query, err error) {
	params, err := url.ParseQuery(raw)
	if err != nil {
		return q, api.BadRequest("", "invalid query string: %v", err)
	}

	for _, name := range []string{"filter", "node-meta", "peer"} {
		if params.Get(name) != "" {
			return q, api.BadRequest("filter by tag, or in the client", "weft does not support the parameter %s", name)
		}
	}
	if dc := params.Get("dc"); dc != "" && dc != datacenter {
		return q, api.BadRequest("use "+datacenter+", or none", "unknown datacenter %q", dc)
	}

	q = query{waitTime: defaultWait, tags: params["tag"], onlyPassing: params.Has("passing")}
	if s := params.Get("index"); s != "" {
		if q.knownIndex, err = strconv.ParseUint(s, 10, 64); err != nil {
			return q, api.BadRequest("use the X-Consul-Index of the last response", "invalid index %q", s)
		}
	}
	if s := params.Get("wait"); s != "" {
		d, err := time.ParseDuration(s)
		if err != nil || d < 0 {
			return q, api.BadRequest("use a duration, such as 30s", "invalid wait time %q", s)
		}

		// As in Consul, zero selects the default.
		if d > 0 {
			q.waitTime = min(d, maxWait)
		}
	}

	// The parameter counts as true if it has no value.
	if s := params.Get("passing"); s != "" {
		if q.onlyPassing, err = strconv.ParseBool(s); err != nil {
			return q, api.BadRequest("use true or false", "invalid value %q for passing", s)
		}
	}
	return q, nil
}

// bodyFunc computes the body of a response, or nil for status 404. name is the last element of the path.
type bodyFunc func(v *view, name string, q query) any

// newRoutes returns the supported part of Consul's API. Each route only computes a body from the client's view, and
// respond does the rest, including blocking.
func (c *Catalog) newRoutes() *http.ServeMux {
	mux := http.NewServeMux()
	route := func(path string, body bodyFunc) {
		mux.HandleFunc("GET /v1/"+path, func(w http.ResponseWriter, r *http.Request) { c.respond(w, r, body) })
	}

	route("catalog/services", func(v *view, _ string, _ query) any { return v.listedTags })
	route("catalog/service/{name}", func(v *view, name string, q query) any {
		return catalogEntries(v.findInstances(name, q))
	})
	route("health/service/{name}", func(v *view, name string, q query) any {
		return healthEntries(v.findInstances(name, q))
	})

	// The load balancer Fabio always watches its keys, and would log an error every second, so it is told that there
	// are none. Other clients that read keys need them, and get the error below.
	route("kv/fabio/", func(*view, string, query) any { return nil })

	for _, state := range []string{anyState, passing, warning, critical} {
		route("health/state/"+state, func(v *view, _ string, _ query) any { return v.checksInState(state) })
	}
	route("agent/self", func(*view, string, query) any {
		return map[string]any{"Config": map[string]string{"Datacenter": datacenter, "NodeName": c.opts.Node}}
	})

	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		e := &api.Error{
			Msg: fmt.Sprintf("weft's read-only catalog does not support %s %q", r.Method, r.URL.Path),
			HintText: "GET /v1/catalog/services, /v1/catalog/service/NAME, /v1/health/service/NAME, " +
				"/v1/health/state/any or /v1/agent/self",
			// Not 404, which Consul clients take for a key or service that does not exist.
			HTTPStatus: http.StatusNotImplemented,
		}
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			e.HTTPStatus = http.StatusMethodNotAllowed
		}
		c.writeError(w, e)
	})
	return mux
}

// ServeHTTP implements http.Handler.
func (c *Catalog) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.requests.Add(1)
	c.routes.ServeHTTP(w, r)
}

// respond answers a request with the JSON body that compute derives from the client's view. A blocking query first
// waits for a change.
func (c *Catalog) respond(w http.ResponseWriter, r *http.Request, compute bodyFunc) {
	q, err := parseQuery(r.URL.RawQuery)
	if err != nil {
		c.writeError(w, err)
		return
	}

	// A parse error leaves the invalid address, which no container has.
	client, _ := netip.ParseAddrPort(r.RemoteAddr)
	if looksLikeTraefik(r) {
		c.noteTraefik(r.Context(), client.Addr())
	}

	// The server's write timeout would end a blocking query, so extend it for the wait and restart it afterwards.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(q.waitTime + writeTimeout))
	name := r.PathValue("name")
	// The index covers the whole catalog, so most changes do not concern a query for one service. Other queries end at
	// every change, because clients watch the lists to learn when to read the services again.
	concernsQuery := func(before, after *view) bool {
		return name == "" || !reflect.DeepEqual(compute(before, name, q), compute(after, name, q))
	}
	index, v, err := c.awaitView(r.Context(), client, q, concernsQuery)
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
	if err != nil {
		c.writeError(w, err)
		return
	}

	// Consul clients parse these headers, and send the index back in their next blocking query.
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("X-Consul-Index", strconv.FormatUint(index, 10))
	h.Set("X-Consul-KnownLeader", "true")
	h.Set("X-Consul-LastContact", "0")

	body := compute(v, name, q)
	if body == nil {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(body) // the client may have disconnected
}

// awaitView returns the catalog's index, which identifies its version, and the client's view of it. If the client
// already knows that index, awaitView first blocks until a change concerns the query or the wait time ends, as Consul's
// blocking queries do. Any other index returns immediately, even a higher one, because the index may go back when the
// router restarts.
func (c *Catalog) awaitView(
	ctx context.Context, client netip.AddrPort, q query, concernsQuery func(before, after *view) bool,
) (uint64, *view, error) {
	// The client's subnets decide what it may see, and only local containers have any.
	container := c.opts.Client(client.Addr())
	if len(container.Subnets) == 0 {
		return 0, nil, &api.Error{
			Msg:        fmt.Sprintf("%v is not the mesh address of a container on this host", client.Addr()),
			HintText:   "query the catalog from a container on a weft network",
			HTTPStatus: http.StatusForbidden,
		}
	}

	// Take the channel before the view, so that a change in between is not missed.
	changed := c.changed.Next()
	index, v := c.currentView(container)
	if index != q.knownIndex {
		return index, v, nil
	}

	release, err := c.watcherLimit.Admit(net.TCPAddrFromAddrPort(client))
	if err != nil {
		return 0, nil, &api.Error{
			Msg:        "too many blocking queries",
			Err:        err,
			HintText:   "watch fewer services, or poll without the parameter index",
			HTTPStatus: http.StatusTooManyRequests,
		}
	}
	defer release()
	c.blockedQueries.Add(1)
	defer c.blockedQueries.Add(-1)

	ctx, cancel := context.WithTimeout(ctx, q.waitTime)
	defer cancel()
	// The client may join or leave a network while it waits, or gain or lose the labels with a sidecar. That is checked
	// whenever the loop wakes up.
	hasMoved := func() bool { return container.viewKey() != c.opts.Client(client.Addr()).viewKey() }
	for ctx.Err() == nil && !hasMoved() {
		select {
		case <-changed:
			changed = c.changed.Next()
			before := v
			if index, v = c.currentView(container); v != before && concernsQuery(before, v) {
				cancel() // ends the loop
			}
		case <-ctx.Done():
		}
	}

	if hasMoved() {
		// The view is no longer the client's, so start over. The empty query knows the index 0, which the catalog never
		// has. So that call returns immediately, and needs no callback.
		return c.awaitView(ctx, client, query{}, nil)
	}
	return index, v, nil
}

// writeError sends an error as plain text, which Consul clients include in their own messages.
func (c *Catalog) writeError(w http.ResponseWriter, err error) {
	c.refused.Add(1)
	code := http.StatusInternalServerError
	if e, ok := errors.AsType[*api.Error](err); ok {
		code = e.Status()
	}
	http.Error(w, api.Describe(err), code)
}
