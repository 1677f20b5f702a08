package attach

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"

	"weft/api/doctor"
	"weft/api/report"
	"weft/docker"
)

func TestCompareWithDocker(t *testing.T) {
	addr := netip.MustParseAddr("10.32.0.1")
	networks := []docker.ListedNetwork{
		{ID: "w", Name: "weft", Driver: Driver, Subnet: pfx("0.0.0.0/0")},
		{ID: "b", Name: "bridge", Driver: "bridge"},
	}
	on := func(name, id string) []docker.Endpoint {
		return []docker.Endpoint{{Network: name, NetworkID: id, Addr: addr}}
	}
	has := []netip.Prefix{pfx("10.32.9.9/12"), pfx("10.32.0.1/12")}
	const agree = doctor.MismatchKind(-1)

	for _, tc := range []struct {
		name      string
		running   bool
		endpoints []docker.Endpoint
		joined    string         // the network of its attachment
		addrs     []netip.Prefix // of its interface
		want      doctor.MismatchKind
	}{
		{"two addresses", true, on("weft", "w"), "w", has, agree},
		{"attached by hand", true, on("bridge", "b"), "", has, agree},
		{"shared namespace", true, nil, "", nil, agree},
		{"starting", false, on("weft", "w"), "w", has, agree},
		{"stopped", false, on("weft", "w"), "w", nil, agree},
		{"never started", false, on("weft", ""), "", nil, agree},
		{"another driver's removed network", false, on("app", "old"), "", nil, agree},
		{"no interface", true, on("weft", "w"), "", nil, doctor.NoInterface},
		{"another address", true, on("weft", "w"), "w", has[:1], doctor.NoAddress},
		{"disconnected", true, on("bridge", "b"), "w", has, doctor.NoEndpoint},
		{"pruned", false, on("weft", "old"), "", nil, doctor.NetworkReplaced},
		{"removed", false, on("app", "old"), "old", nil, doctor.NetworkRemoved},
	} {
		attached := map[string]*attachment{}
		interfaces := map[string][]netip.Prefix{}
		if tc.joined != "" {
			attached["id"] = &attachment{Networks: []endpoint{{Network: tc.joined, Addr: addr}}}
		}
		if tc.addrs != nil {
			interfaces["id"] = tc.addrs
		}
		listed := docker.ListedContainer{ID: "id", Name: "web", Running: tc.running, Endpoints: tc.endpoints}

		found := findMismatches(docker.Inventory{Networks: networks, Containers: []docker.ListedContainer{listed}}, attached, interfaces)
		got := agree
		if len(found.Mismatches) > 0 {
			got = found.Mismatches[0].Kind
		}
		if got != tc.want || len(found.Mismatches) > 1 || found.Missing != "" {
			t.Errorf("%s: %+v, want kind %d", tc.name, found, tc.want)
		}
	}

	if found := findMismatches(docker.Inventory{Networks: networks[1:]}, nil, nil); found.Missing != "weft" || found.TakenBy != "" {
		t.Errorf("audit without the default network = %+v, want weft missing and not taken", found)
	}
}

func TestOnlyPersistentDifferencesCount(t *testing.T) {
	stays, goes, comes := doctor.Mismatch{Container: "a"}, doctor.Mismatch{Container: "b"}, doctor.Mismatch{Container: "c"}
	got := keepPersistent(
		doctor.Networks{Mismatches: []doctor.Mismatch{stays, goes}},
		doctor.Networks{Mismatches: []doctor.Mismatch{stays, comes}, Missing: "weft", Egress: doctor.Egress{NoNAT: true}})
	if want := (doctor.Networks{Mismatches: []doctor.Mismatch{stays}}); !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestProbeTargets(t *testing.T) {
	entry := func(name, addr, host string) report.DNSEntry {
		return report.DNSEntry{Name: name, Type: "A", Address: netip.MustParseAddr(addr), Container: name, Peer: host}
	}
	peers := Peers(report.Report{
		Router: report.Router{ID: "here", Peers: []report.Peer{{ID: "up", Established: true}, {ID: "down"}}},
		DNS: &report.DNS{
			Domain: "weft.local.",
			Entries: []report.DNSEntry{
				entry("self", "10.32.0.2", "here"),
				entry("local", "10.32.0.3", "here"),
				entry("unreachable", "10.32.0.4", "down"),
				{Name: "phone", Type: "A", Address: netip.MustParseAddr("10.32.0.6"), Container: "client:phone", Peer: "up"},
				entry("apart", "10.32.1.1", "up"),
				entry("*.db", "10.32.0.5", "up"),
				entry("db", "10.32.0.5", "up"),
				entry("pod.default", "10.32.3.7", "up"),
				entry("db-alias", "10.32.0.5", "up"),
				{Name: "db", Type: "SRV", Data: "5432 db.weft.local.", Container: "db", Peer: "up"},
			},
		},
	}, nil)

	for _, tc := range []struct {
		addrs []netip.Prefix
		want  string
	}{
		{[]netip.Prefix{pfx("10.32.0.1/24"), pfx("10.32.0.2/24")}, "10.32.0.5:5432 db.weft.local.;10.32.0.3:0 local.weft.local.;"},
		{[]netip.Prefix{pfx("10.32.2.254/24")}, "10.32.2.253:0 ;"},
		{[]netip.Prefix{pfx("10.32.3.1/24")}, "10.32.3.7:0 ;"},
		{[]netip.Prefix{pfx("10.32.2.1/32")}, ""},
	} {
		got := ""
		for _, p := range (&attachment{Addrs: tc.addrs}).probeTargets(peers, []netip.Prefix{wholeRange, pfx("10.32.0.0/24")}) {
			got += fmt.Sprintf("%v:%d %s;", p.Addr, p.Port, p.FQDN)
		}
		if got != tc.want {
			t.Errorf("%v: %q, want %q", tc.addrs, got, tc.want)
		}
	}

	// The default subnet contains every other network's, but does not reach it.
	wide := &attachment{Addrs: []netip.Prefix{pfx("10.40.0.1/12")}}
	if got := wide.probeTargets(peers, []netip.Prefix{pfx("10.32.0.0/22")}); len(got) != 1 || !got[0].isStandIn {
		t.Errorf("containers of another network are probed: %v", got)
	}
}

func TestCompareListsRestartingContainersOfTheMesh(t *testing.T) {
	inv := docker.Inventory{Containers: []docker.ListedContainer{
		{ID: "1", Name: "loop", Restarting: true},
		{ID: "2", Name: "stopped"},
		{ID: "3", Name: "outside", Restarting: true},
	}}
	got := findMismatches(inv, map[string]*attachment{"1": {}, "2": {}}, nil).Restarting
	if want := []string{"loop"}; !reflect.DeepEqual(got, want) {
		t.Errorf("Restarting = %q, want %q", got, want)
	}
}
