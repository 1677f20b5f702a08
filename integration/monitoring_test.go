package integration

import (
	"encoding/json"
	"errors"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// scripts/deps.sh unpacks Prometheus at these paths.
const (
	prometheus = "/var/cache/weft-test/prometheus/usr/bin/prometheus"
	promtool   = "/var/cache/weft-test/prometheus/usr/bin/promtool"
)

func TestAlerts(t *testing.T) {
	netlab.Require(t, promtool)
	t.Parallel()
	for _, args := range []string{"check config prometheus.yml", "test rules alerts_test.yml"} {
		if out, err := command("../examples/monitoring", promtool, strings.Fields(args)...); err != nil {
			t.Errorf("promtool %s: %v\n%s", args, err, out)
		}
	}
}

// TestMonitoring runs Prometheus with the example configuration against three hosts. Every dashboard panel must have
// data, and alerts must fire when a host dies.
func TestMonitoring(t *testing.T) {
	netlab.Require(t, "root", "busybox", prometheus)
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launch := []string{"launch"}
	for _, h := range hs {
		do(t, h, append(launch, "--metrics-addr", h.Addr().String()+":6782")...)
		launch = []string{"launch", do(t, hs[0], "token")}
	}
	attachWorkload(t, hs[0], "a")
	waitPeers(t, hs...)

	for _, name := range []string{"prometheus.yml", "alerts.yml"} {
		text, err := os.ReadFile("../examples/monitoring/" + name)
		if err == nil {
			err = hs[0].WriteFile("/run/"+name, []byte(strings.ReplaceAll(string(text), " 15s", " 1s")), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, err := hs[0].Start("prometheus", prometheus, "--config.file=/run/prometheus.yml", "--storage.tsdb.path=/run/prometheus",
		"--web.listen-address=127.0.0.1:9090"); err != nil {
		t.Fatal(err)
	}
	finds := func(what, query string) {
		t.Helper()
		eventually(t, time.Minute, what, func() error { return hasResult(hs[0], query) })
	}

	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	text, err := os.ReadFile("../examples/monitoring/dashboard.json")
	if err == nil {
		err = json.Unmarshal(text, &board)
	}
	if err != nil || len(board.Panels) == 0 {
		t.Fatalf("the dashboard has %d panels: %v", len(board.Panels), err)
	}
	for _, panel := range board.Panels {
		for _, target := range panel.Targets {
			finds("the panel "+panel.Title+" has data", strings.NewReplacer("$instance", ".*", "$__rate_interval", "30s").Replace(target.Expr))
		}
	}

	if err := hs[2].Kill(); err != nil {
		t.Fatal(err)
	}
	finds("WeftRouterDown fires", `ALERTS{alertname="WeftRouterDown", instance="host3:6782"}`)
	finds("WeftHostDown fires", `ALERTS{alertname="WeftHostDown", name="host3"}`)
}

// hasResult runs a query against the Prometheus on a host, and returns an error if the result is empty.
func hasResult(h *netlab.Host, query string) error {
	out, stderr, err := h.Run("busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:9090/api/v1/query?query="+url.QueryEscape(query))
	if err != nil {
		return errText(stderr)
	}
	var answer struct{ Data struct{ Result []any } }
	if err := json.Unmarshal([]byte(out), &answer); err != nil {
		return err
	}
	if len(answer.Data.Result) == 0 {
		return errors.New("no result for " + query)
	}
	return nil
}
