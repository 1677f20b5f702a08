package report

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
)

func TestRemovedHostIsNotAmongHosts(t *testing.T) {
	job := RetainedNetwork{Name: "job", Subnet: netip.MustParsePrefix("10.40.15.0/24"), Host: "runner"}
	networks := Networks(Report{RetainedNetworks: []RetainedNetwork{job}})
	if got, _ := json.Marshal(networks); !strings.Contains(string(got), `"Hosts":[],"RemovedHosts":["runner"]`) {
		t.Errorf("the JSON is %s", got)
	}
	if got := RenderNetworks(networks); !strings.Contains(got, "runner (removed)") {
		t.Errorf("the table is:\n%s", got)
	}
}
