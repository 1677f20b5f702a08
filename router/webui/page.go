// Package webui serves the web UI: the static files in files/, which need no build step, and the data that they
// request.
//
// The data comes from the router's report and, for root and Docker's users, from the answers of the other hosts
// (answers.go). It is computed only while a client is connected, and all clients share the calls to other hosts
// (shared.go). The UI consists of read-only API routes, so package api controls access to it.
package webui

import (
	"context"
	"embed"
	"path"
	"reflect"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/internal/wait"
)

//go:embed files
var files embed.FS

// Updates are sent once a second. If building them is slow, as in a large mesh, the router sends only heartbeats for
// pauseFactor times as long as one takes, up to maxInterval.
const (
	minInterval = time.Second
	pauseFactor = 20
	maxInterval = 10 * time.Second
)

// Sources provide the data of the web UI.
type Sources struct {
	Report func() report.Report          // with this host's denials
	Ports  func() []report.ForwardedPort // of this host

	// These ask other hosts, and limit how long they wait.
	Overview func(context.Context, report.Report) report.Overview
	Events   func(ctx context.Context, limit int) []report.Event  // the latest, newest first
	Links    func(ctx context.Context, id string) ([]Link, error) // of the host with a peer ID
}

// Routes serves the web UI at / and its resources under /page/.
func Routes(sources Sources) []api.Route {
	read := func(path string, h api.Handler) api.Route {
		return api.Route{Method: "GET", Path: path, ReadOnly: true, Handle: h}
	}

	rounds, links := shareCalls(askInterval, sources.askHosts), shareLinks(sources.Links)
	watchers := make(streamSlots, maxStreams)
	return []api.Route{
		read("/{$}", func(context.Context, *api.Request) (any, error) { return staticFile("index.html") }),
		read("/page/watch", func(_ context.Context, q *api.Request) (any, error) {
			view := func() viewModel { return viewModelOf(sources.Report()) }
			if q.IsPrivileged() {
				view = sources.privilegedView(rounds)
			}
			return watchers.admitStream(watchViewModel(view))
		}),
		read("/page/links", func(ctx context.Context, q *api.Request) (any, error) {
			return collectLinks(ctx, links, q.QueryAll("peer"))
		}),
		read("/page/{file}", func(_ context.Context, q *api.Request) (any, error) {
			return staticFile(q.Path("file"))
		}),
	}
}

var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

func staticFile(name string) (any, error) {
	b, err := files.ReadFile(path.Join("files", path.Base(name)))
	if err != nil {
		return nil, api.NotFound("", "the web UI has no file %q", name)
	}
	return api.File{Type: contentTypes[path.Ext(name)], Body: b}, nil
}

// watchViewModel sends a full snapshot, and then a JSON Merge Patch (RFC 7396) every second. While updates
// pause, it sends null as a heartbeat, because the page warns after a few seconds of silence.
func watchViewModel(view func() viewModel) api.Stream {
	return func(ctx context.Context, write func(any) error) error {
		began := time.Now()
		shown := view()
		var took time.Duration
		for event := any(shown); ; {
			// The pause depends on the faster of the last two updates, without the time spent on a slow client. A
			// single slow one means that the router was suspended or is catching up, so more changes are about to come.
			previous := took
			took = time.Since(began)
			if err := write(event); err != nil {
				return err
			}

			for pause := min(pauseFactor*min(took, previous), maxInterval); ; pause -= minInterval {
				if wait.Sleep(ctx, minInterval) != nil {
					return nil
				}
				if pause <= minInterval {
					break
				}
				if err := write(nil); err != nil {
					return err
				}
			}

			began = time.Now()
			next := view()
			event = mergePatch(reflect.ValueOf(shown), reflect.ValueOf(next))
			if event == nil {
				event = struct{}{}
			}
			shown = next
		}
	}
}
