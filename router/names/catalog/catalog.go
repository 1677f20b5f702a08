// Package catalog serves the services of the mesh through a read-only subset of Consul's HTTP API, so that
// Traefik, Prometheus and consul-template can discover them. It has no registration, key-value store or ACLs.
//
// A client is a local container, identified by its source address, and sees only the services in its own
// subnets. Traefik labels may hold secrets, so only a client with [Client.ReadsLabels] gets them, and nothing here logs
// them.
//
// Traefik must route a container as its Docker provider would, or not at all: see traefik.go and newView. That provider
// calls the service web of the project shop web-shop, which keeps two projects that both have a web separate:
//
//   - If the labels define Traefik routers but no service, the catalog adds tags that give them the service web-shop.
//   - If they define no HTTP router, or one without a rule, it lists web-shop as a second entry, for the default rule.
//   - The name web works too, unless two projects claim it. A project claims it if the labels of its web rely on
//     Traefik's default service or default rule, or if its labels define a Traefik service named web.
//
// Responses are a pure function of a [State] and the DNS records. [Catalog.Invalidate] marks both as stale, and the
// next request reads them again, so a catalog without clients costs nothing. One counter, which starts at the clock and
// increases when either changes, is the index of all blocking queries. A query for a single service keeps
// blocking until its own response changes.
package catalog

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
	"weft/internal/httplog"
	"weft/internal/limit"
	"weft/internal/sockfd"
	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/router/payload"
	"weft/router/replicated"
)

// Port is the TCP port of Consul's HTTP API.
const Port = 8500

// Prometheus keeps one blocking query for each service. Connections have higher limits, so that a client over
// the limit gets an error message, and can still send queries that do not block.
const (
	maxWatchers       = 2048
	maxClientWatchers = 1024
	maxConns          = 4096
	maxClientConns    = 1280
)

// Kind describes the oplog entries that carry tags.
var Kind = replicated.Kind[payload.TagPart]{
	ID:      oplog.KindCatalog,
	Name:    "Traefik labels",
	Encode:  payload.EncodeTagPart,
	Parse:   payload.ParseTagPart,
	Compare: payload.TagPart.Compare,
}

// State is what the catalog serves.
type State struct {
	Services []report.Service          // as from servicesOf
	Tags     map[string][]payload.Tags // by peer ID
	Range    netip.Prefix              // the mesh's address range
}

// Options configures a [Catalog].
type Options struct {
	Node  string       // this host's nickname
	State func() State // the catalog keeps the result, which must not change
	// Directory resolves the names that are not those of catalog entries.
	Directory func() directory.Directory
	// Client describes the local container with that address. It returns the zero value if there is none.
	Client func(netip.Addr) Client
	Log    *slog.Logger
}

// Client is a local container that queries the catalog.
type Client struct {
	Name        string
	Subnets     []netip.Prefix // sorted
	ReadsLabels bool           // it gets Traefik labels
	Pending     bool           // its own labels may not be known yet
}

// viewKey is the same for all clients that see the same.
func (c Client) viewKey() string { return fmt.Sprint(c.Subnets, c.ReadsLabels) }

// Catalog is the HTTP handler and server. It is safe for concurrent use.
type Catalog struct {
	opts         Options
	routes       *http.ServeMux
	watcherLimit *limit.Conns
	stale        atomic.Bool
	changed      wait.Broadcast

	blockedQueries    atomic.Int64
	requests, refused atomic.Uint64
	traefiks          sync.Map // container names by address: see noteTraefik

	mu        sync.Mutex // guards the fields below
	index     uint64
	state     State
	directory directory.Directory // as of state
	views     map[string]*view    // of state, by Client.viewKey
}

// New returns a catalog. It starts nothing.
func New(opts Options) *Catalog {
	c := &Catalog{
		opts:         opts,
		watcherLimit: limit.NewConns(maxWatchers, maxClientWatchers),
		index:        uint64(time.Now().UnixMilli()), // differs from any index that a previous router returned
		views:        map[string]*view{},
	}
	c.routes = c.newRoutes()
	c.stale.Store(true)
	return c
}

// Invalidate reports that the state may have changed. It never blocks.
func (c *Catalog) Invalidate() {
	c.stale.Store(true)
	c.changed.Wake()
}

// Report returns the catalog's counters.
func (c *Catalog) Report() *report.Catalog {
	return &report.Catalog{
		Watchers: int(c.blockedQueries.Load()),
		Requests: c.requests.Load(),
		Refused:  c.refused.Load(),
	}
}

// currentView returns the index of blocking queries, and the client's view. After Invalidate, it
// first reads the state again.
func (c *Catalog) currentView(client Client) (uint64, *view) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.stale.Swap(false) {
		state, names := c.opts.State(), c.opts.Directory()
		// Most invalidations change nothing. The index must then stay, or every blocking query would return.
		sameNames := sameRecords(c.directory.Table, names.Table) &&
			slices.Equal(c.directory.Networks.All(), names.Networks.All())
		if !sameNames || !reflect.DeepEqual(state, c.state) {
			c.state, c.index = state, c.index+2
			clear(c.views)
		}
		c.directory = names
	}

	key := client.viewKey()
	if c.views[key] == nil {
		c.views[key] = newView(c.state, client)
		c.views[key].directory = c.directory
	}

	// A watching Traefik ignores a response with the index that it knows, so gaining the labels must change the index.
	if client.ReadsLabels {
		return c.index + 1, c.views[key]
	}
	return c.index, c.views[key]
}

// sameRecords reports whether a table has the records of an earlier one, which may be nil. A CNAME record can change
// a response without changing any service.
func sameRecords(earlier, table *dns.Table) bool {
	if earlier == nil {
		return false
	}
	added, removed := table.Diff(earlier)
	return len(added)+len(removed) == 0
}

// listen binds an address that the host need not have yet (IP_FREEBIND), so that the caller can hold the port before it
// opens the firewall.
func listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	config := net.ListenConfig{Control: sockfd.SetInt(syscall.SOL_IP, syscall.IP_FREEBIND, 1)}
	l, err := config.Listen(ctx, "tcp4", addr.String())
	if err != nil {
		return nil, &api.Error{
			Msg: "cannot serve the catalog",
			Err: err,
			HintText: fmt.Sprintf("find the other program with `ss -ltnp sport = %d` and bind it to a "+
				"specific address, or launch without --catalog", addr.Port()),
			HTTPStatus: http.StatusConflict,
		}
	}
	return l, nil
}

// Serve answers requests until ctx is canceled.
func (c *Catalog) Serve(ctx context.Context, l net.Listener) error {
	server := &http.Server{
		Handler:        c,
		BaseContext:    func(net.Listener) context.Context { return ctx },
		ReadTimeout:    5 * time.Second, // net/http clears it before a query blocks
		WriteTimeout:   writeTimeout,
		IdleTimeout:    2 * time.Minute,
		MaxHeaderBytes: 64 << 10,
		ErrorLog:       httplog.New(c.opts.Log),
	}
	defer context.AfterFunc(ctx, func() { server.Close() })()

	err := server.Serve(limit.Listener(l, limit.NewConns(maxConns, maxClientConns), c.opts.Log))
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("serve the catalog: %w", err)
}
