package report

import (
	"flag"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the tables in testdata")

// sample is a mesh of three hosts of which one has failed.
func sample() Report {
	const a, b, c = "k3v7q2m5x4n6p8r9", "7qk2aaaaaaaaaaaa", "9w1caaaaaaaaaaaa"
	retry := time.Date(2026, 11, 22, 11, 0, 0, 123, time.FixedZone("CET", 3600))
	id := "eebd81120ee4" + strings.Repeat("0", 52)
	return Report{
		Version: "0.1.0",
		Router: Router{
			ID:        a,
			Nickname:  "host1",
			Mesh:      "mmmmmmmmmmmmmmmm",
			Datapath:  "kernel",
			FastPath:  FastPath{true, "attach to vwe0266a143d4: another program has added an ingress qdisc"},
			MTU:       1420,
			Mapped:    "203.0.113.1:6783",
			Discovery: true,
			Targets:   []Target{{Address: "192.168.48.12"}, {Address: "host3.example:6783", Error: "refused", Retry: retry}},
			Connections: []Connection{
				{Outbound: true, Endpoint: "192.168.48.12:6783", State: "established", Peer: b, Nickname: "host2", Path: "direct", MTU: 1420, RTT: 400 * time.Microsecond, Loss: new(0.05), RxBytes: 7, TxBytes: 9},
				{Endpoint: "via host2", State: "established", Peer: "4444aaaaaaaaaaaa", Path: "relay", RTT: 9 * time.Millisecond, Tried: []string{"10.99.2.2:6783", "203.0.113.9:40000"}},
				{Outbound: true, Endpoint: "192.168.48.13:6783", State: "failed", Error: "handshake: wrong secret", Retry: retry},
				{Outbound: true, Endpoint: "192.168.48.15:6783", State: "connecting"},
				{Outbound: true, Endpoint: "192.168.48.16:6783", State: "retrying", Peer: c, Nickname: "host3", Retry: retry},
			},
			Peers: []Peer{
				{ID: a, Nickname: "host1", Self: true, State: "alive"},
				{ID: b, Nickname: "host2", State: "alive", Endpoints: []string{"192.168.48.12:6783", "[fd00::12]:6783"}, AllowedIPs: []string{"10.40.0.0/14", "fd00::2/128"}, Established: true},
				{ID: c, Nickname: "host3", State: "failed", Endpoints: []string{"192.168.48.16:6783"}},
				{ID: "4444aaaaaaaaaaaa", State: "alive", Established: true},
				{ID: "5555aaaaaaaaaaaa", Nickname: "host5", State: "failed", TakenBy: a + "(host1)"},
			},
			Waiting: []string{"for 192.168.48.13:6783 to answer"},
			Notices: []string{"two hosts\nclaim 172.16.0.1"},
		},
		IPAM: &IPAM{
			Status:        "ready",
			Range:         "10.32.0.0/12",
			DefaultSubnet: "10.32.0.0/12",
			Owners: []Owner{
				{ID: a, Nickname: "host1", IPs: 393216, Percent: 37.5, Active: 2, Reachable: true},
				{ID: b, Nickname: "host2", IPs: 327680, Percent: 31.25, Active: -1, Reachable: true},
				{ID: c, Nickname: "host3", IPs: 327680, Percent: 31.25, Active: -1},
				{ID: "4444aaaaaaaaaaaa", IPs: 0, Active: -1, Reachable: true},
			},
			Limits:    []Limit{{Name: LimitHosts, Used: 1024, Max: 4096}},
			Takeovers: []string{a + "(host1) took over from 5555aaaaaaaaaaaa(host5) by force, without a majority"},
		},
		DNS: &DNS{
			Domain:   "weft.local.",
			Upstream: []string{"8.8.8.8"},
			TTL:      1,
			Entries: []DNSEntry{
				{Name: "db", Address: netip.MustParseAddr("10.40.0.1"), Container: "netns:/run/netns/db", Peer: c, Hidden: true},
				{Name: "static", Address: netip.MustParseAddr("172.16.254.254"), Peer: a},
				{Name: "web", Address: netip.MustParseAddr("10.32.0.1"), Container: id, Peer: a},
			},
		},
		Attachments: []Attachment{
			{
				Container: id,
				Name:      "web",
				MAC:       "1e:fd:61:ba:a4:8b",
				Running:   true,
				Names:     []string{"shop.weft.local.", "web.weft.local."},
				Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12"), netip.MustParsePrefix("10.50.0.1/24")},
			},
			{Container: "netns:/run/netns/db", Running: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")}},
			{Container: strings.Repeat("ab", 32), Name: "stopped", Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.3/12")}},
		},
	}
}

func TestRender(t *testing.T) {
	tables := map[string]func(Report) string{
		"status":      RenderStatus,
		"targets":     RenderTargets,
		"connections": RenderConnections,
		"peers":       RenderPeers,
		"ipam":        RenderIPAM,
		"dns":         RenderDNS,
		"ps":          RenderPS,
		"ps-all":      func(r Report) string { return RenderContainers(Containers(r)) },
	}
	reports := map[string]Report{
		"full":  sample(),
		"empty": {Version: "0.1.0", Router: Router{ID: "k3v7q2m5x4n6p8r9", Peers: []Peer{{ID: "k3v7q2m5x4n6p8r9", Self: true}}}},
		"waiting": {
			Version: "0.1.0",
			Router: Router{
				ID:      "k3v7q2m5x4n6p8r9",
				Targets: []Target{{Address: "host2"}},
				Connections: []Connection{
					{Outbound: true, Endpoint: "192.168.48.12:6783", State: "failed", Error: "connection refused"},
					{Outbound: true, Endpoint: "192.168.48.13:6783", State: "failed", Error: "stopped", Peer: "7qk2aaaaaaaaaaaa", Nickname: "host2"},
				},
				Peers: []Peer{{ID: "9w1caaaaaaaaaaaa", Nickname: "host3", State: "unseen", Error: "no tunnel"}},
			},
			IPAM: &IPAM{Status: "awaiting the founder of the mesh"},
		},
		"off": {
			Version: "0.1.0",
			Router:  Router{ID: "k3v7q2m5x4n6p8r9"},
			IPAM: &IPAM{
				Status:       "off (launched with an empty --ipalloc-range)",
				StatusDetail: IPAMState{Code: IPAMOff},
				Range:        "10.32.0.0/12",
				Owners:       []Owner{{ID: "7qk2aaaaaaaaaaaa", IPs: 1 << 20, Percent: 100, Active: -1}},
			},
		},
	}

	for kind, r := range reports {
		for name, render := range tables {
			t.Run(kind+"/"+name, func(t *testing.T) {
				got := render(r)
				path := filepath.Join("testdata", "render", kind, name+".txt")
				if *update {
					if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
						t.Fatal(err)
					}
					if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
						t.Fatal(err)
					}
				}

				want, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(string(want), got); diff != "" {
					t.Errorf("table has changed (-want +got); go test -run TestRender -update rewrites it:\n%s", diff)
				}
			})
		}
	}
}

// Text from other hosts must not reach the operator's terminal as control characters, or break the lines of a table.
func TestRenderEscapesControlCharacters(t *testing.T) {
	r := sample()
	r.Router.Nickname = "a\x1b[2Jb\nc"
	r.Router.Connections[0].Nickname = r.Router.Nickname
	r.Router.Connections[2].Error = r.Router.Nickname
	r.Router.Peers[1].Nickname = r.Router.Nickname
	r.IPAM.Owners[0].Nickname = r.Router.Nickname
	r.DNS.Entries[0].Name = r.Router.Nickname
	clean := sample()

	for _, render := range []func(Report) string{RenderStatus, RenderTargets, RenderConnections, RenderPeers, RenderIPAM, RenderDNS, RenderPS,
		func(r Report) string { return RenderContainers(Containers(r)) }} {
		got := render(r)
		if strings.ContainsRune(got, '\x1b') {
			t.Errorf("an escape reached the table:\n%q", got)
		}
		if g, w := strings.Count(got, "\n"), strings.Count(render(clean), "\n"); g != w {
			t.Errorf("%d lines instead of %d:\n%s", g, w, got)
		}
	}
}

// Samples of one metric must have the same label names, or the scrape drops them.
func TestMetrics(t *testing.T) {
	labels := map[string][]string{}
	seen := map[string]bool{}
	for _, s := range Metrics(sample()) {
		var names []string
		id := s.Name
		for n := range s.Labels {
			names = append(names, n)
			id += " " + n + "=" + s.Labels[n]
		}

		if before, ok := labels[s.Name]; ok && len(before) != len(names) {
			t.Errorf("the samples of %s have different labels: %v and %v", s.Name, before, names)
		}
		labels[s.Name] = names
		if len(names) < 2 && seen[id] {
			t.Errorf("duplicate sample %s", id)
		}
		seen[id] = true
		if s.Help == "" {
			t.Errorf("%s has no help", s.Name)
		}
	}
}

// In a mesh of 200 hosts, a router serves a few samples per host, and none for a stopped host. No name that containers
// or users choose becomes a label.
func TestMetricsAreBounded(t *testing.T) {
	r := sample()
	before := len(Metrics(r))
	for i := range 200 {
		id := fmt.Sprintf("%016d", i)
		r.Router.Peers = append(r.Router.Peers, Peer{ID: id, Nickname: id, State: "alive"})
		r.Router.Connections = append(r.Router.Connections, Connection{Peer: id, State: "established", RTT: 1, Loss: new(0.0)})
		r.IPAM.Owners = append(r.IPAM.Owners, Owner{ID: id, Active: -1})
	}
	for i := range 2000 {
		r.DNS.Entries = append(r.DNS.Entries, DNSEntry{Name: fmt.Sprint(i)})
		r.Attachments = append(r.Attachments, Attachment{Name: fmt.Sprint(i)})
	}

	if n := len(Metrics(r)) - before; n > 6*200 {
		t.Errorf("200 hosts with 2,000 containers make %d more figures", n)
	}

	r.Router.Peers = append(r.Router.Peers, Peer{ID: "stopped", State: "left"}, Peer{ID: "stopped", State: "evicted"}, Peer{ID: "stopped", State: "failed", TakenBy: "a"})
	for _, s := range Metrics(r) {
		if s.Labels["peer"] == "stopped" {
			t.Errorf("%s of a host that was stopped", s.Name)
		}
	}
}

// The metrics report the mesh's counters.
func TestMetricsOfTheMesh(t *testing.T) {
	r := sample()
	r.Router.Log = OplogStats{
		Hosts:     2,
		Strangers: 3,
		Entries:   4,
		Bytes:     5,
		DiskQueue: 6,
		Inbox:     7,
		Outbox:    8,
		Relay:     9,
		Guests:    10,
		Locals:    11,
		Exchanges: 12,
		Turns:     13,
		PastBytes: 16,
	}
	r.Router.Counters = []Counter{{"repairs", 14}}
	r.Router.Rejected = []Rejection{{Peer: "7qk2aaaaaaaaaaaa", Reason: "invalid", Count: 15}}
	r.Router.Dropped = []Drop{{Reason: "tunnel full", Packets: 17}}

	got := map[string]float64{}
	for _, s := range Metrics(r) {
		id := s.Name
		for _, n := range slices.Sorted(maps.Keys(s.Labels)) {
			id += " " + s.Labels[n]
		}
		got[id] = s.Value
	}
	for id, want := range map[string]float64{
		"weft_mesh_log_hosts":                                     2,
		"weft_mesh_log_strangers":                                 3,
		"weft_mesh_log_entries":                                   4,
		"weft_mesh_log_bytes":                                     5,
		"weft_mesh_past_bytes":                                    16,
		"weft_mesh_queue_depth disk":                              6,
		"weft_mesh_queue_depth inbox":                             7,
		"weft_mesh_queue_depth outbox":                            8,
		"weft_mesh_queue_depth relay":                             9,
		"weft_mesh_sessions underlay":                             10,
		"weft_mesh_sessions tunnel":                               11,
		"weft_mesh_exchanges under way":                           12,
		"weft_mesh_exchanges waiting":                             13,
		"weft_mesh_events_total repairs":                          14,
		"weft_mesh_rejected_total host2 7qk2aaaaaaaaaaaa invalid": 15,
		"weft_notices":                                            1,
		"weft_dropped_packets_total tunnel full":                  17,
		"weft_peer_up host2 7qk2aaaaaaaaaaaa":                     1,
		"weft_peer_up host3 9w1caaaaaaaaaaaa":                     0,
		"weft_peer_round_trip_seconds host2 7qk2aaaaaaaaaaaa":     0.0004,
		"weft_peer_packet_loss_ratio host2 7qk2aaaaaaaaaaaa":      0.05,
		"weft_received_bytes_total host2 7qk2aaaaaaaaaaaa":        7,
		"weft_sent_bytes_total host2 7qk2aaaaaaaaaaaa":            9,
	} {
		if v, ok := got[id]; !ok || v != want {
			t.Errorf("%s is %v (there: %v), want %v", id, v, ok, want)
		}
	}
}
