package catalog

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"weft/mesh"
	"weft/router/internal/replicated"
	"weft/router/payload"
	"weft/router/report"
)

// Containers is the part of attach.Containers that the catalog uses.
type Containers interface {
	Tags() ([]payload.Tags, []report.Notice)
	SubnetsOf(netip.Addr) []netip.Prefix // see Options.Subnets
}

// FeatureOptions are the settings and dependencies of a [Feature].
type FeatureOptions struct {
	Enabled bool       // --catalog
	Addr    netip.Addr // where containers reach this host
	Node    string     // this host's nickname
	Log     *slog.Logger

	Entries    *replicated.Registry
	Containers Containers
	Mesh       func() *mesh.State
	Services   func() []report.Service // see State.Services
	// NamesChanged and Reconciled return channels that are closed at the next such event.
	NamesChanged, Reconciled func() <-chan struct{}
}

// Feature publishes this host's tags and serves the catalog. While it is disabled, it only withdraws the tags of an
// earlier launch.
type Feature struct {
	o        FeatureOptions
	tags     *replicated.Set[payload.TagPart]
	server   *Catalog
	listener net.Listener // nil before Listen, and while disabled
}

// NewFeature returns a Feature, and registers its oplog entries. It starts nothing.
func NewFeature(o FeatureOptions) *Feature {
	f := &Feature{o: o}
	f.tags = replicated.Register(o.Entries, Kind, f.localTags)
	f.server = New(Options{Node: o.Node, State: f.state, Subnets: o.Containers.SubnetsOf, Log: o.Log})
	return f
}

// Port returns the port that the firewall opens for containers, or 0.
func (f *Feature) Port() int {
	if f.o.Enabled {
		return Port
	}
	return 0
}

func (f *Feature) localTags() (parts []payload.TagPart) {
	if !f.o.Enabled {
		return nil
	}
	all, _ := f.o.Containers.Tags() // Notices reports the rest
	for _, t := range all {
		some, _ := t.Split() // Tags has checked the size
		parts = append(parts, some...)
	}
	return parts
}

// state collects the services and tags of all hosts.
func (f *Feature) state() State {
	st := f.o.Mesh()
	s := State{Services: f.o.Services(), Tags: map[string][]payload.Tags{}, Range: st.Founding.Range}
	for id, parts := range f.tags.All(st) {
		s.Tags[id.String()] = payload.JoinTags(parts)
	}
	return s
}

// Listen binds the catalog's port. The caller must call Close unless it fails.
func (f *Feature) Listen(ctx context.Context) (err error) {
	if f.o.Enabled {
		f.listener, err = listen(ctx, netip.AddrPortFrom(f.o.Addr, Port))
	}
	return err
}

// Close releases the port.
func (f *Feature) Close() {
	if f.listener != nil {
		f.listener.Close()
	}
}

// updatePause is the least time between two updates of the catalog, each of which reads all names.
const updatePause = 100 * time.Millisecond

// Run serves the catalog until ctx is canceled. Call it after Listen. Changed tags trigger a reconciliation, and
// changed names do not, so it follows both.
func (f *Feature) Run(ctx context.Context) error {
	if !f.o.Enabled {
		return nil
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return f.server.Serve(ctx, f.listener) })
	for ctx.Err() == nil {
		names, reconciled := f.o.NamesChanged(), f.o.Reconciled()
		f.server.Invalidate()
		select {
		case <-ctx.Done():
		case <-time.After(updatePause):
		}
		select {
		case <-ctx.Done():
		case <-names:
		case <-reconciled:
		}
	}
	return g.Wait()
}

// Report returns the catalog's section of the report, or nil if it is disabled.
func (f *Feature) Report() *report.Catalog {
	if !f.o.Enabled {
		return nil
	}
	c := f.server.Report()
	c.Address = netip.AddrPortFrom(f.o.Addr, Port)
	for _, parts := range f.tags.All(f.o.Mesh()) {
		c.Tagged += len(payload.JoinTags(parts))
	}
	return c
}
