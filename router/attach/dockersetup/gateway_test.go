package dockersetup

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/docker"
)

type options = map[string]string

// bridgeDocker models how Docker treats docker_gwbridge.
type bridgeDocker struct {
	connection uint64
	defaults   options
	refusal    error // of BridgeDefaults
	bridge     docker.GatewayBridge
	probes     int
}

func (d *bridgeDocker) Connection() uint64                   { return d.connection }
func (d *bridgeDocker) Ping(context.Context) (string, error) { return "1.44", nil }

func (d *bridgeDocker) BridgeDefaults(context.Context) (options, error) {
	d.probes++
	return d.defaults, d.refusal
}

func (d *bridgeDocker) GatewayBridge(context.Context) (docker.GatewayBridge, error) {
	return d.bridge, nil
}

func (d *bridgeDocker) CreateGatewayBridge(_ context.Context, old docker.GatewayBridge) error {
	if len(d.bridge.Members) > 0 {
		return errors.New("network has active endpoints")
	}
	d.bridge = docker.GatewayBridge{ID: old.ID + "+", Options: maps.Clone(d.defaults)}
	maps.Copy(d.bridge.Options, old.Options)
	return nil
}

func (d *bridgeDocker) GatewayUsers(context.Context, docker.GatewayBridge, string) ([]docker.GatewayUser, error) {
	return []docker.GatewayUser{{Name: "db", Defaulted: []string{"0.0.0.0:5432/tcp"}}}, nil
}

func TestGatewayFollowsDockersDefaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		engine := &bridgeDocker{connection: 1}
		nw := &Network{gateway: gateway{docker: engine, log: slog.New(slog.NewTextHandler(t.Output(), nil))}}
		start := func(wantID string, wantNotices int) {
			t.Helper()
			if err := nw.gateway.prepareBridge(t.Context()); err != nil {
				t.Fatal(err)
			}
			nw.checkGateway(t.Context())
			if engine.bridge.ID != wantID || len(nw.Notices()) != wantNotices {
				t.Fatalf("bridge %+v with notices %v; want ID %q and %d notices", engine.bridge, nw.Notices(), wantID, wantNotices)
			}
		}

		start("", 0)
		start("", 0)
		if engine.probes != 1 {
			t.Errorf("read the defaults %d times in one connection", engine.probes)
		}

		engine.connection++
		engine.defaults = options{optionBinding: "127.0.0.1"}
		engine.bridge = docker.GatewayBridge{ID: "old", Options: options{optionMTU: "1300"}, Members: []string{"db"}}
		start("old", 1)
		if n := nw.Notices()[0]; !strings.Contains(n.Message, "0.0.0.0:5432/tcp of db") {
			t.Errorf("the open port is not named: %v", n)
		}

		engine.bridge.Members = nil
		began := time.Now()
		start("old+", 0)
		if time.Since(began) < connectDelay {
			t.Error("replaced the bridge while Docker may have been connecting a container to it")
		}
		if want := (options{optionBinding: "127.0.0.1", optionMTU: "1300"}); !maps.Equal(engine.bridge.Options, want) {
			t.Errorf("options = %v, want %v", engine.bridge.Options, want)
		}
		start("old+", 0)

		// Docker is back before its event stream.
		engine.connection = 0
		engine.bridge = docker.GatewayBridge{}
		start("+", 0)

		engine.connection = 3
		engine.defaults, engine.refusal = nil, errors.New("authorization denied")
		if nw.checkGateway(t.Context()) || len(nw.Notices()) != 1 {
			t.Errorf("notices after a refused request = %v, want one, and a retry", nw.Notices())
		}
	})
}

func TestOutdatedOptions(t *testing.T) {
	for _, tt := range []struct {
		name, has, want string
		outdated        bool
	}{
		{optionBinding, "", "127.0.0.1", true},
		{optionBinding, "192.0.2.1", "127.0.0.1", true},
		{optionBinding, "127.0.0.1", "192.0.2.1", false},
		{optionBinding, "192.0.2.1", "0.0.0.0", false},
		{optionBinding, "192.0.2.1", "", false},
		{optionMasquerade, "true", "false", true},
		{optionMasquerade, "0", "false", false},
		{optionMasquerade, "false", "true", false},
		{optionGatewayMode, "", "routed", true},
		{optionGatewayMode, "", "nat-unprotected", false},
		{optionSource, "", "192.0.2.1", true},
		{optionMTU, "", "1400", true},
		{optionMTU, "", "9000", false},
		{"com.docker.network.bridge.enable_icc", "false", "true", false},
	} {
		got := outdatedOptions(options{tt.name: tt.has}, options{tt.name: tt.want})
		if slices.Contains(got, tt.name) != tt.outdated {
			t.Errorf("%s=%s with the default %q: outdated = %v", tt.name, tt.has, tt.want, got)
		}
	}
}

func TestNoNoticeWithoutAnOpenPort(t *testing.T) {
	users := []docker.GatewayUser{{Name: "worker"}}
	if got := gatewayNotices(docker.GatewayBridge{}, options{optionBinding: "127.0.0.1"}, users); got != nil {
		t.Errorf("notices = %v, want none", got)
	}
	if got := gatewayNotices(docker.GatewayBridge{}, options{optionMasquerade: "false"}, users); len(got) != 1 {
		t.Errorf("notices about masquerading = %v, want one", got)
	}
}
