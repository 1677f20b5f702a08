package router

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"

	"weft/api"
	"weft/peer"
	"weft/router/internal/admission"
	"weft/router/internal/dnsapi"
	"weft/router/internal/guard"
	"weft/router/page"
	"weft/router/report"
)

// Routes returns the router's HTTP API.
func (r *Router) Routes() []api.Route {
	denials := guard.Denials{Read: r.host.Denied, Report: r.Report}
	return slices.Concat(page.Routes(denials.PageReport, r.diagnostics.LinksOf), r.readRoutes(), r.writeRoutes(),
		r.containers.Routes(), r.containers.WorkloadRoutes(), r.exposer.Routes(), r.clients.Routes(),
		r.admission().Routes(), r.nameRoutes(), r.routes.Routes(), r.policy.Routes(), denials.Routes())
}

// readRoutes returns the routes that need only read access.
func (r *Router) readRoutes() []api.Route {
	read := func(path string, h api.Handler) api.Route {
		return api.Route{Method: "GET", Path: path, Read: true, Handle: h}
	}
	return []api.Route{
		read("/status", r.statusHandler(report.RenderStatus, func(p report.Report) any { return p })),
		read("/status/targets", r.statusHandler(report.RenderTargets, func(p report.Report) any {
			return p.Router.Targets
		})),
		read("/status/connections", r.diagnostics.GetConnections),
		read("/status/peers", r.statusHandler(report.RenderPeers, func(p report.Report) any { return p.Router.Peers })),
		read("/status/dns", r.statusHandler(report.RenderDNS, func(p report.Report) any { return p.DNS })),
		read("/status/ipam", r.statusHandler(report.RenderIPAM, func(p report.Report) any { return p.IPAM })),
		read("/report", func(context.Context, *api.Request) (any, error) { return r.Report(), nil }),
		read("/dead-peers", r.getDeadPeers),
		read("/ps", r.getPS),
		read("/hosts", r.getHosts),
		read("/networks", r.getNetworks),
		read("/containers", r.getContainers),
		read("/services", r.getServices),
		read("/domain", func(context.Context, *api.Request) (any, error) { return r.o.Domain + ".\n", nil }),
		read("/dns-address", func(context.Context, *api.Request) (any, error) {
			if a, ok := r.names.Address(); ok {
				return a.String() + "\n", nil
			}
			return "", nil
		}),
		read("/dns-args", func(context.Context, *api.Request) (any, error) { return r.dnsArgs(), nil }),
		read("/lookup", r.getLookup),
		read("/names/watch", func(context.Context, *api.Request) (any, error) {
			return api.Stream(r.names.Watch), nil
		}),
		read("/ping/{name}", r.diagnostics.GetPing),
	}
}

// writeRoutes returns the routes that change state or reveal secrets.
func (r *Router) writeRoutes() []api.Route {
	write := func(method, path string, h api.Handler) api.Route {
		return api.Route{Method: method, Path: path, Handle: h}
	}
	return []api.Route{
		write("GET", "/doctor", r.diagnostics.GetDoctor),
		write("GET", "/doctor/access", r.guard.GetAccess),
		write("POST", "/connect", r.postConnect),
		write("POST", "/forget", r.postForget),
		write("GET", "/ring", func(ctx context.Context, q *api.Request) (any, error) {
			if q.Query("alone") == "true" {
				r.space.ConfirmAlone()
			}
			return nil, r.space.Prime(ctx)
		}),
		write("POST", "/stop", func(ctx context.Context, _ *api.Request) (any, error) { return nil, r.stop(ctx) }),
		write("POST", "/reset", r.postReset),
		write("DELETE", "/peer", func(ctx context.Context, _ *api.Request) (any, error) {
			return r.resetAnswer(ctx, false)
		}),
		write("DELETE", "/dead-peers", r.deleteDeadPeers),
		write("DELETE", "/peer/{id}", func(ctx context.Context, q *api.Request) (any, error) {
			out, err := r.space.RemovePeer(ctx, q.Path("id"), q.Query("force") == "true")
			if err != nil {
				return nil, err
			}
			return out, nil
		}),
	}
}

// statusHandler returns a handler that responds with a text table, or with part of the report as JSON.
func (r *Router) statusHandler(text func(report.Report) string, part func(report.Report) any) api.Handler {
	return func(_ context.Context, q *api.Request) (any, error) {
		rep := r.Report()
		if q.WantsJSON() {
			return part(rep), nil
		}
		return text(rep), nil
	}
}

func (r *Router) getLookup(_ context.Context, q *api.Request) (any, error) {
	addrs, err := r.names.Lookup(q.Query("name"))
	if m := r.directory().Find(q.Query("name")); m.Qualified && !r.o.NoDNS && len(m.Ready()) > 0 {
		addrs, err = m.Ready(), nil
	}
	if err != nil {
		return nil, err
	}
	return map[string][]netip.Addr{"addresses": addrs}, nil
}

type targetsRequest struct {
	Targets []string `json:"targets"`
	Replace bool     `json:"replace"`
}

// postConnect returns immediately. With ?wait=true, it waits until each target has been tried and reports failures.
func (r *Router) postConnect(ctx context.Context, q *api.Request) (any, error) {
	var req targetsRequest
	if err := q.JSON(&req); err != nil {
		return nil, err
	}
	r.done.connecting.RLock()
	defer r.done.connecting.RUnlock()
	if r.done.switching.Load() && q.Query("wait") == "true" { // the client retries with the next router
		return map[string]bool{"restarting": true}, nil
	}
	if err := r.changeTargets(r.mesh.Connect(req.Targets, req.Replace)); err != nil || q.Query("wait") != "true" {
		return nil, err
	}
	warnings := r.unreachedPeers(ctx, req.Targets)
	if r.maySwitch() || r.done.switching.Load() {
		return map[string]bool{"restarting": true}, nil
	}
	return map[string][]string{"warnings": warnings}, nil
}

func (r *Router) postForget(_ context.Context, q *api.Request) (any, error) {
	var req targetsRequest
	if err := q.JSON(&req); err != nil {
		return nil, err
	}
	return nil, r.changeTargets(r.mesh.Forget(req.Targets))
}

func answer[T any](v T, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return v, nil
}

func (r *Router) postReset(ctx context.Context, q *api.Request) (any, error) {
	var req struct {
		Force bool `json:"force"`
	}
	if err := q.JSON(&req); err != nil {
		return nil, err
	}
	return r.resetAnswer(ctx, req.Force)
}

func (r *Router) resetAnswer(ctx context.Context, force bool) (any, error) {
	warn, err := r.reset(ctx, force)
	out := struct {
		Warnings []string `json:"warnings,omitempty"`
		Networks []string `json:"networks,omitempty"` // those that Docker keeps
	}{warn, r.containers.Networks().Names()}
	if err != nil || len(out.Warnings)+len(out.Networks) == 0 {
		return nil, err
	}
	return out, nil
}

// changeTargets persists the targets for a restart after a crash, even if part of a change was rejected.
func (r *Router) changeTargets(refused error) error {
	if refused != nil {
		refused = &api.Error{Err: refused, Code: 400, Tip: "`weft status targets` lists them"}
	}
	var ts []string
	for _, t := range r.mesh.Targets() {
		ts = append(ts, t.Given)
	}
	b, err := json.Marshal(ts)
	if err != nil {
		return err
	}
	return errors.Join(refused, r.db.Apply(bucket, map[string][]byte{keyTargets: b}, nil))
}

func (r *Router) admission() admission.Service {
	hasLeft := func(id peer.ID) bool {
		v := r.view.Load()
		return v != nil && v.Folded.Gone[id]
	}
	return admission.Service{
		Mesh:        r.mesh,
		Diagnostics: r.diagnostics,
		Find:        r.space.Find,
		Token:       r.token,
		Endpoints:   r.endpoints,
		HasLeft:     hasLeft,
		Pass:        r.pass,
		Passes:      &r.passes,
	}
}

func (r *Router) nameRoutes() []api.Route {
	inMesh := func() []netip.Prefix {
		all := []netip.Prefix{r.mesh.State().Founding.Range, peer.ControlPrefix(r.member.Secret.MeshID().Control())}
		if v := r.view.Load(); v != nil {
			all = append(all, v.Plan.Host.Covered...)
		}
		return all
	}
	return dnsapi.Handler{
		Domain:     r.o.Domain,
		Names:      r.names,
		Containers: r.containers,
		InMesh:     inMesh,
		Pass:       r.passWarnings,
	}.Routes()
}
