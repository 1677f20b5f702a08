package attach

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestFillingNotices(t *testing.T) {
	for name, tt := range map[string]struct {
		containers, used int // on this host; in the mesh, of 254
		edit             func(*attachment)
		dockerDown       bool
		want             string
	}{
		"below 90%":                  {containers: 228, used: 228},
		"at 90%":                     {containers: 229, used: 229, want: "jobs has 25 of its 254 addresses left, and stopped containers on this host keep 229"},
		"shared among hosts":         {containers: 30, used: 240, want: "has 14 of its 254 addresses left"},
		"a prune would gain little":  {containers: 20, used: 230},
		"a small project is stopped": {containers: 15, used: 254},
		"running":                    {containers: 30, used: 254, edit: func(a *attachment) { a.running = true }},
		"static":                     {containers: 30, used: 254, edit: func(a *attachment) { a.staticOn = []string{"id"} }},
		"stopped with Docker":        {containers: 30, used: 254, dockerDown: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := joined(t)
			h.store.with(func(tx *storeTx) {
				tx.connected = !tt.dockerDown
				tx.networks["id"] = networkRecord{Name: "jobs", Subnet: pfx("10.32.7.0/24")}
				tx.networks["wider"] = networkRecord{Name: "weft", Subnet: pfx("10.32.6.0/23")}
				for i := range tt.containers {
					a := onNetworks(fmt.Sprint("c", i), map[string]string{"id": fmt.Sprintf("10.32.7.%d/24", i+1)})
					a.inspected = true
					if tt.edit != nil {
						tt.edit(a)
					}
					tx.set(a)
				}
			})
			got := h.Networks().FillingNotices(func(netip.Prefix) int { return tt.used })
			if tt.want == "" && len(got) == 0 {
				return
			}
			if tt.want == "" || len(got) != 1 || !strings.Contains(got[0].Message, tt.want) {
				t.Errorf("notices = %v, want %q", got, tt.want)
			}
		})
	}
}
