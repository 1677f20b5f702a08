package router

import (
	"testing"

	"weft/api/report"
)

func TestNamesDeniedToClients(t *testing.T) {
	denied := namesDeniedToClients(&report.DNS{
		Entries: []report.DNSEntry{
			{Name: "running", Container: "c1"},
			{Name: "client", Container: report.ClientPrefix + "client"},
		},
		Stopped: []report.StoppedName{{Name: "stopped", Container: "c2"}},
	})

	for name, want := range map[string]bool{"running": true, "stopped": true, "client": false, "unused": false} {
		t.Run(name, func(t *testing.T) {
			if denied[name] != want {
				t.Errorf("denied: %t, want %t", denied[name], want)
			}
		})
	}
}
