package attach

import (
	"encoding/json"
	"net/netip"
	"slices"
	"testing"

	"weft/api/workload"
	"weft/docker"
)

func TestOneOffContainers(t *testing.T) {
	addr := netip.MustParsePrefix("10.32.0.1/24")
	for _, tc := range []struct {
		oneOff  string
		aliases []string
		want    []string
	}{
		{"True", nil, []string{"api._oneoff", "web._oneoff"}},
		{"True", []string{"web"}, []string{"api", "web"}},
		{"False", nil, []string{"api"}},
	} {
		a := &attachment{Key: dockerID("c1"), Addrs: []netip.Prefix{addr}, Networks: []endpoint{{Network: "n", Addr: addr.Addr()}}}
		a.applySpec(dockerSpec(docker.Container{
			ID:       a.Key,
			Networks: []docker.Network{{ID: "n", Names: tc.aliases, Aliases: tc.aliases}},
			Labels: map[string]string{
				labelComposeService:   "web",
				labelComposeOneOff:    tc.oneOff,
				workload.LabelBalance: "api",
				"traefik.enable":      "true",
			},
		}), "weft.local")

		var got []string
		a.emitNames("weft.local", func(n attachedName) {
			if n.Addr.IsValid() {
				got = append(got, n.FQDN[:len(n.FQDN)-len(".weft.local.")])
			}
		})
		slices.Sort(got)
		if !slices.Equal(got, tc.want) {
			t.Errorf("one-off %s with aliases %v has the names %v, want %v", tc.oneOff, tc.aliases, got, tc.want)
		}
		if serves := tc.oneOff == "False" || tc.aliases != nil; serves != (len(a.Labels.Tags) > 0) {
			t.Errorf("one-off %s with aliases %v publishes the tags %v", tc.oneOff, tc.aliases, a.Labels.Tags)
		}
	}
}

// A one-off container has its service's hostname, which Docker lists among its names.
func TestOneOffIsNoReplicaByHostname(t *testing.T) {
	addr := netip.MustParsePrefix("10.32.0.1/24")
	id := dockerID("c1")
	for _, tc := range []struct {
		hostname string
		aliases  []string
		want     []string
	}{
		{"web", nil, []string{"web._oneoff"}},
		{"web.weft.local", nil, []string{"web._oneoff"}},
		{"api", nil, []string{"api._oneoff", "web._oneoff"}},
		{"web", []string{shortKey(id), "web"}, []string{"web._oneoff"}}, // before Docker 26
		{"web", []string{"web"}, []string{"web"}},
		{"api", []string{"web"}, []string{"api", "web"}},
	} {
		names := append(slices.Clone(tc.aliases), tc.hostname)
		spec := dockerSpec(docker.Container{
			ID:       id,
			Hostname: tc.hostname,
			Networks: []docker.Network{{ID: "n", Names: names, Aliases: tc.aliases}},
			Labels:   map[string]string{labelComposeService: "web", labelComposeOneOff: "True"},
		})
		a := &attachment{Key: id, Addrs: []netip.Prefix{addr}, Networks: []endpoint{{Network: "n", Addr: addr.Addr()}}}
		a.Default = spec.defaultName("weft.local")
		a.applySpec(spec, "weft.local")

		var got []string
		a.emitNames("weft.local", func(n attachedName) { got = append(got, n.FQDN[:len(n.FQDN)-len(".weft.local.")]) })
		slices.Sort(got)
		if !slices.Equal(got, tc.want) {
			t.Errorf("hostname %s with aliases %v has the names %v, want %v", tc.hostname, tc.aliases, got, tc.want)
		}
	}
}

// Rules that release 0.3.0 has stored stay literal until they are replaced.
func TestStoredRulesKeepTheirMeaning(t *testing.T) {
	var old Access
	if err := json.Unmarshal([]byte(`{"From":"label","Rules":"api.shop:80"}`), &old); err != nil {
		t.Fatal(err)
	}
	labels := map[string]string{workload.LabelAllow: "api.shop:80"}

	for _, tt := range []struct {
		name        string
		access      Access
		wantLiteral bool
	}{
		{"old rules", old.withLabels(dockerID("c1"), labels), true},
		{"new rules", Access{}.withLabels(dockerID("c2"), labels), false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			stored, err := json.Marshal(tt.access)
			if err != nil {
				t.Fatalf("Marshal: %v", err)
			}
			var got Access
			if err := json.Unmarshal(stored, &got); err != nil {
				t.Fatalf("Unmarshal: %v", err)
			}

			if got.Literal != tt.wantLiteral {
				t.Errorf("Literal = %v, want %v", got.Literal, tt.wantLiteral)
			}
			if got.Rules != "api.shop:80" {
				t.Errorf("Rules = %q, want \"api.shop:80\"", got.Rules)
			}
		})
	}
}
