package diagnostics

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"weft/mesh"
	"weft/peer"
	"weft/router/report"
)

// unpingable are the tunnels of a router that cannot open a raw socket.
type unpingable struct{ Tunnels }

func (unpingable) Ping(context.Context, int, ...peer.ID) (map[peer.ID]peer.Trips, error) {
	return nil, errors.New("operation not permitted")
}

// emptyMesh knows no hosts.
type emptyMesh struct{ Mesh }

func (emptyMesh) State() *mesh.State { return new(mesh.State) }

func TestUnsentPingsAreNotLost(t *testing.T) {
	id := peer.ID{1}.String()
	s := New(Options{
		Log:     slog.New(slog.DiscardHandler),
		Tunnels: unpingable{},
		Mesh:    emptyMesh{},
		Report: func() (rep report.Report) {
			rep.Router.Connections = []report.Connection{{Peer: id, State: report.StateEstablished}}
			return rep
		},
	})

	t.Run("status and metrics", func(t *testing.T) {
		if loss := s.Measured(t.Context(), MetricPings).Router.Connections[0].Loss; loss != nil {
			t.Errorf("loss = %v, want it unmeasured", *loss)
		}
	})
	t.Run("doctor", func(t *testing.T) {
		if got := s.path(t.Context(), id, "host2"); !strings.Contains(got.Text, "operation not permitted") {
			t.Errorf("finding = %q, want the reason why no ping was sent", got.Text)
		}
	})
}
