package catalog

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api/report"
	"weft/api/workload"
	"weft/internal/advice"
	"weft/internal/wait"
)

// This file notices a Traefik that gets no labels, because nothing in Traefik's own log says why its routes are gone.

// labelsTimeout is how long Traefik's request waits until its container has been inspected.
const labelsTimeout = 2 * time.Second

// looksLikeTraefik reports whether a request for the list of services is probably Traefik's. That is all it sends while
// every service is disabled. It has Go's default user agent and does not block, even with watch: true. Prometheus names
// itself, and consul-template always sets both stale and wait.
func looksLikeTraefik(r *http.Request) bool {
	params := r.URL.Query()
	isWatcher := params.Has("index") || (params.Has("stale") && params.Has("wait"))
	return r.URL.Path == "/v1/catalog/services" && strings.HasPrefix(r.UserAgent(), "Go-http-client/") && !isWatcher
}

// noteTraefik remembers a client that seems to be Traefik, if it may not read labels. It first waits for a pending
// inspection, as after the start of the container or an upgrade, because Traefik would drop all routes until it polls
// again.
func (c *Catalog) noteTraefik(ctx context.Context, addr netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, labelsTimeout)
	defer cancel()

	client := c.opts.Client(addr)
	for range wait.Poll(ctx, 10*time.Millisecond) {
		if client = c.opts.Client(addr); !client.Pending || client.ReadsLabels {
			break
		}
	}

	if client.Name != "" && !client.ReadsLabels {
		c.traefiks.Store(addr, client.Name)
	}
}

// Notices reports the running clients that seem to be Traefik, and from which labels are withheld.
func (c *Catalog) Notices() (notices []report.Notice) {
	for addr, name := range c.traefiks.Range {
		client := c.opts.Client(addr.(netip.Addr))
		if client.Name != name || client.ReadsLabels {
			c.traefiks.Delete(addr)
			continue
		}

		if _, v := c.currentView(client); v.withholdsLabels {
			notices = append(notices, report.Notice{
				Code: report.NoticeCatalogWithheld,
				Message: fmt.Sprintf("container %s queries the catalog as Traefik does, but gets no Traefik labels, "+
					"and so no routes, because it lacks the label of Traefik's image", name),
				Hint: "if it may read all Traefik labels of its networks, passwords included, add the label " +
					workload.LabelCatalog + "=labels and recreate it" + advice.ContainerLoss,
			})
		}
	}

	slices.SortFunc(notices, report.Notice.Compare)
	return notices
}
