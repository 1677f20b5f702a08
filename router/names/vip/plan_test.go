package vip

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dns"
	"weft/host"
)

// replica returns the records of a container, given as "NAME ADDRESS HOST [down] [sticky] [unlabelled]".
func replica(spec string) []dns.Record {
	f := strings.Fields(spec)
	rs := records(f[0], f[1])
	if slices.Contains(f, "sticky") {
		rs = append(rs, dns.Record{Name: rs[0].Name, ContainerID: rs[0].ContainerID, Text: dns.AffinityMark})
	}
	if slices.Contains(f, "unlabelled") {
		rs = rs[:1]
	}
	for i := range rs {
		rs[i].Host, rs[i].Down = f[2], slices.Contains(f, "down")
	}
	return rs
}

// liveOf returns the services of a table with these replicas. The host "dead" has failed, and "far" is distant.
func liveOf(t *testing.T, replicas ...string) map[string][]service {
	e := dns.NewTable("weft.local", nil, nil).Edit()
	e.SetHost("dead", dns.HostState{Hidden: true})
	e.SetHost("far", dns.HostState{Rank: 9})
	for _, spec := range replicas {
		for _, r := range replica(spec) {
			if err := e.Add(r); err != nil {
				t.Fatal(err)
			}
		}
	}

	table := e.Done()
	live := map[string][]service{}
	for _, name := range table.BalancedSince(nil) {
		live[name] = servicesOf(table, name, nil)
	}
	return live
}

func (p plan) lines() (out []string) {
	for _, l := range p.put {
		out = append(out, fmt.Sprint("store ", l.Addr, " ", strings.TrimSuffix(l.Name, ".weft.local.")))
	}
	for _, a := range p.del {
		out = append(out, fmt.Sprint("delete ", a))
	}
	for _, s := range p.kernelServices {
		line := fmt.Sprint(s.Addr, " to ", s.Backends, " ", s.Others)
		if s.Affinity {
			line += " affinity"
		}
		if failed := p.services[s.Addr].onFailedHosts; len(failed) > 0 {
			line += fmt.Sprint(" reset ", failed)
		}
		out = append(out, line)
	}
	for k, err := range p.unassigned {
		out = append(out, fmt.Sprint(k.Name, " ", err))
	}
	return out
}

func TestPlan(t *testing.T) {
	subnet := netip.MustParsePrefix("10.33.1.0/24")
	api := lease{key{"api.weft.local.", subnet}, netip.MustParseAddr("250.33.1.7"), time.Unix(1, 0)}

	for name, test := range map[string]struct {
		replicas []string
		in       inputs
		want     []string
	}{
		"no label": {replicas: []string{"api 10.33.1.1/24 h1 unlabelled"}},
		"a name on two networks": {
			replicas: []string{"web 10.33.1.1/30 h1", "web 10.33.2.1/30 h1 sticky"},
			want: []string{
				"store 250.33.1.1 web", "store 250.33.2.1 web",
				"250.33.1.1 to [10.33.1.1] []", "250.33.2.1 to [10.33.2.1] [] affinity",
			},
		},
		"only healthy replicas are backends": {
			replicas: []string{"api 10.33.1.1/24 h1 down", "api 10.33.1.2/24 h1 unlabelled", "api 10.33.1.3/24 dead"},
			in:       inputs{leases: []lease{api}},
			want:     []string{"250.33.1.7 to [10.33.1.2] [10.33.1.1 10.33.1.3] reset [10.33.1.3]"},
		},
		"none is healthy": {
			replicas: []string{"api 10.33.1.1/24 h1 down"},
			in:       inputs{leases: []lease{api}},
			want:     []string{"250.33.1.7 to [10.33.1.1] []"},
		},
		"an address was taken over from a failed host": {
			replicas: []string{"api 10.33.1.1/24 dead", "api 10.33.1.1/24 h1 down", "api 10.33.1.2/24 h1"},
			in:       inputs{leases: []lease{api}},
			want:     []string{"250.33.1.7 to [10.33.1.2] [10.33.1.1]"},
		},
		"the last replica has gone": {
			in:   inputs{leases: []lease{api}, emptied: []key{api.key}},
			want: []string{"store 250.33.1.7 api", "250.33.1.7 to [] []"},
		},
		"at the limit, an idle address gives way": {
			replicas: []string{"web 10.33.2.1/30 h1"},
			in:       inputs{leases: []lease{api}, leaseLimit: 1},
			want:     []string{"store 250.33.2.1 web", "delete 250.33.1.7", "250.33.2.1 to [10.33.2.1] []"},
		},
		"the disk is full": {
			replicas: []string{"api 10.33.1.1/24 h1", "web 10.33.1.2/24 h1"},
			in:       inputs{leases: []lease{api}, storeErr: errors.New("no space")},
			want:     []string{"250.33.1.7 to [10.33.1.1] []", "web.weft.local. no space"},
		},
	} {
		in := test.in
		in.liveServices, in.now = liveOf(t, test.replicas...), time.Unix(2, 0)
		if in.leaseLimit == 0 {
			in.leaseLimit = maxLeases
		}

		before := slices.Clone(in.leases)
		if got := makePlan(in).lines(); !slices.Equal(got, test.want) {
			t.Errorf("%s:\ngot  %q\nwant %q", name, got, test.want)
		}
		if !slices.Equal(in.leases, before) {
			t.Errorf("%s: makePlan has modified its inputs", name)
		}
	}
}

// Nearer replicas displace a distant one from the backends, but its clients and flows may stay.
func TestBackendsAreTheNearest(t *testing.T) {
	replicas := []string{"api 10.33.1.1/24 far"}
	for i := range host.MaxBackends {
		replicas = append(replicas, fmt.Sprintf("api 10.33.1.%d/24 h1", i+2))
	}

	s := liveOf(t, replicas...)["api.weft.local."][0]
	far := netip.MustParseAddr("10.33.1.1")
	if len(s.backends) != host.MaxBackends || !slices.Equal(s.standby, []netip.Addr{far}) || !s.acceptsNewFlows(far) {
		t.Errorf("backends %v, standby %v", s.backends, s.standby)
	}
}

func TestIdleLeasesAreBounded(t *testing.T) {
	in := inputs{leaseLimit: maxLeases}
	for i := range maxIdle + 20 {
		in.liveServices, in.now = liveOf(t, fmt.Sprint("job", i, " 10.33.0.1/22 h1")), time.Unix(int64(i), 0)
		in.leases = makePlan(in).leases
	}

	oldest := slices.MinFunc(in.leases, func(a, b lease) int { return a.Used.Compare(b.Used) })
	if len(in.leases) != maxIdle || oldest.Name != "job20.weft.local." {
		t.Errorf("%d leases remain, and the oldest is that of %s", len(in.leases), oldest.Name)
	}
}
