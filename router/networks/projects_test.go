package networks

import (
	"net/netip"
	"testing"

	"weft/router/payload"
)

func TestProjectsDoNotShareASubnet(t *testing.T) {
	prod := payload.Network{Name: "prod_default", Subnet: contested}
	staging := payload.Network{Name: "staging_default", Subnet: contested}
	elsewhere := payload.Network{Name: prod.Name, Subnet: netip.MustParsePrefix("192.0.2.0/24")}
	for name, tt := range map[string]struct {
		here, there []payload.Network
		refused     bool
	}{
		"the first":                 {},
		"another name there":        {there: []payload.Network{prod}, refused: true},
		"another name here":         {here: []payload.Network{prod}, refused: true},
		"another subnet":            {there: []payload.Network{elsewhere}},
		"merged before the upgrade": {here: []payload.Network{staging}, there: []payload.Network{prod}},
		"both there":                {there: []payload.Network{prod, staging}},
	} {
		m := newTestMesh(t, whole)
		here, there := m.join(), m.join()
		here.ofProjects, there.ofProjects = tt.here, tt.there
		m.reconcile()
		if err := here.CheckProjectNetwork(staging); (err != nil) != tt.refused {
			t.Errorf("%s: got %v, want a refusal: %t", name, err, tt.refused)
		}
	}
}

// Networks in the default subnet are meant to be one, whatever their names.
func TestProjectsShareTheDefaultSubnet(t *testing.T) {
	m := newTestMesh(t, whole)
	here, subnet := m.join(), m.space().Default
	here.ofProjects = []payload.Network{{Name: "prod_default", Subnet: subnet}}
	if err := here.CheckProjectNetwork(payload.Network{Name: "staging_default", Subnet: subnet}); err != nil {
		t.Error(err)
	}
}
