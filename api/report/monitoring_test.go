package report

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	selector   = regexp.MustCompile(`\b(weft_[a-z_]+)(?:\{([^}]*)\})?`)
	matcher    = regexp.MustCompile(`(\w+)\s*(?:=|!)`)
	grouping   = regexp.MustCompile(`\b(?:by|on|ignoring) \(([^)]*)\)`)
	labelInUse = regexp.MustCompile(`\$labels\.(\w+)|\{\{(\w+)\}\}`)
)

// The alerts and the dashboard use only metrics that a router serves, and docs/metrics.md documents all metrics.
func TestAlertsAndDashboardUseExistingMetrics(t *testing.T) {
	r := sample()
	r.Router.Counters = []Counter{{Event: "joins"}}
	r.Router.Rejected = []Rejection{{Reason: "invalid"}}
	r.Router.Dropped = []Drop{{Reason: "tunnel full"}}
	served := map[string][]string{"weft_api_requests_total": {"operation", "code"}} // labels by name
	all := []string{"instance", "job", "severity", "alertname"}                     // Prometheus adds these
	for _, s := range Metrics(r) {
		served[s.Name] = nil
		for label := range s.Labels {
			served[s.Name] = append(served[s.Name], label)
			all = append(all, label)
		}
	}

	manual, err := os.ReadFile("../../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	for name, labels := range served {
		row := regexp.MustCompile("(?m)^\\| .*`" + name + "`.*$").FindString(string(manual))
		for _, label := range append(labels, name) {
			if !strings.Contains(row, "`"+label+"`") {
				t.Errorf("docs/metrics.md lacks %s of %s", label, name)
			}
		}
	}

	for _, file := range []string{"alerts.yml", "alerts_test.yml", "dashboard.json"} {
		text, err := os.ReadFile("../../examples/monitoring/" + file)
		if err != nil {
			t.Fatal(err)
		}

		found := selector.FindAllStringSubmatch(string(text), -1)
		if len(found) < 5 {
			t.Errorf("%s asks for %v only", file, found)
		}
		for _, s := range found {
			labels, ok := served[s[1]]
			if !ok {
				t.Errorf("%s asks for %s, which no router serves", file, s[1])
			}
			for _, m := range matcher.FindAllStringSubmatch(s[2], -1) {
				if m[1] != "instance" && !slices.Contains(labels, m[1]) {
					t.Errorf("%s asks for the label %s, which %s has not", file, m[1], s[1])
				}
			}
		}

		var used []string
		for _, g := range grouping.FindAllStringSubmatch(string(text), -1) {
			used = append(used, strings.Split(g[1], ", ")...)
		}
		for _, l := range labelInUse.FindAllStringSubmatch(string(text), -1) {
			used = append(used, l[1]+l[2])
		}
		for _, label := range used {
			if !slices.Contains(all, label) {
				t.Errorf("%s uses the label %s, which no metric has", file, label)
			}
		}
	}
}
