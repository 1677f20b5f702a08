package router

import (
	"context"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"weft/host"
	"weft/router/internal/catalog"
	"weft/router/internal/replicated"
	"weft/router/payload"
	"weft/router/report"
)

// catalogAddr is where containers reach the catalog.
var catalogAddr = netip.AddrPortFrom(host.Gateway, catalog.Port)

// catalogPart holds the catalog and the tags that it serves.
type catalogPart struct {
	tags     *replicated.Set[payload.TagPart]
	server   *catalog.Catalog // nil without --catalog
	listener net.Listener     // set by listenCatalog
}

// newCatalog registers the tags even without --catalog, so that a host withdraws those of an earlier launch.
func (r *Router) newCatalog() catalogPart {
	c := catalogPart{tags: replicated.Register(&r.entries, catalog.Kind, r.desiredTags)}
	if r.o.Catalog {
		c.server = catalog.New(catalog.Options{
			Node:    r.o.Nickname,
			State:   r.catalogState,
			Subnets: r.containers.SubnetsOf,
			Log:     r.log,
		})
	}
	return c
}

// catalogPort returns the port that the firewall opens for containers, or 0.
func (o Options) catalogPort() int {
	if o.Catalog {
		return catalog.Port
	}
	return 0
}

func (r *Router) desiredTags() (parts []payload.TagPart) {
	if !r.o.Catalog {
		return nil
	}
	all, _ := r.containers.Tags() // labelNotices reports the rest
	for _, t := range all {
		some, _ := t.Split() // Tags has checked the size
		parts = append(parts, some...)
	}
	return parts
}

// catalogState collects the services and tags of all hosts.
func (r *Router) catalogState() catalog.State {
	st, v := r.mesh.State(), r.view.Load()
	rep := report.Report{DNS: r.names.Report()}
	for _, h := range st.Hosts {
		if !v.Folded.Gone[h.ID] && (h.Self || !r.space.IsRemoved(h.ID)) {
			rep.Router.Peers = append(rep.Router.Peers, r.peerReport(h, v, ""))
		}
	}
	s := catalog.State{Services: report.AllServices(rep), Tags: map[string][]payload.Tags{}, Range: st.Founding.Range}
	for id, parts := range r.catalog.tags.All(st) {
		s.Tags[id.String()] = payload.JoinTags(parts)
	}
	return s
}

// listenCatalog binds the catalog's port, if it is enabled.
func (r *Router) listenCatalog(ctx context.Context) (stop func(), err error) {
	if !r.o.Catalog {
		return func() {}, nil
	}
	r.catalog.listener, err = catalog.Listen(ctx, catalogAddr)
	return func() { r.catalog.listener.Close() }, err
}

// catalogPause is the least time between two updates of the catalog, each of which reads all names.
const catalogPause = 100 * time.Millisecond

// serveCatalog serves the catalog until ctx is canceled. Changed tags trigger a pass, and changed names do not.
func (r *Router) serveCatalog(ctx context.Context) error {
	if !r.o.Catalog {
		return nil
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return r.catalog.server.Serve(ctx, r.catalog.listener) })
	for ctx.Err() == nil {
		names, passes := r.names.Changed(), r.passes.Next()
		r.catalog.server.Invalidate()
		select {
		case <-ctx.Done():
		case <-time.After(catalogPause):
		}
		select {
		case <-ctx.Done():
		case <-names:
		case <-passes:
		}
	}
	return g.Wait()
}

// catalogReport returns the catalog's section of the report, or nil if it is disabled.
func (r *Router) catalogReport() *report.Catalog {
	if !r.o.Catalog {
		return nil
	}
	c := r.catalog.server.Report()
	c.Address = catalogAddr
	for _, parts := range r.catalog.tags.All(r.mesh.State()) {
		c.Tagged += len(payload.JoinTags(parts))
	}
	return c
}
