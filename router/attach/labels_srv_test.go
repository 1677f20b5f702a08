package attach

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api/workload"
	"weft/docker"
	"weft/ipam"
	"weft/router/payload"
)

// shortName returns a name without the domain.
func shortName(fqdn, domain string) string { return strings.TrimSuffix(fqdn, "."+domain+".") }

// foundAt returns only the names under which a container's records are found.
func foundAt(a *attachment) string {
	var out []string
	a.emitResolvable("weft.local", func(netip.Addr) bool { return false }, func(k payload.NameKey) {
		kind := map[payload.NameType]string{payload.TypeSRV: ":SRV", payload.TypeTXT: ":TXT"}[k.Type]
		out = append(out, shortName(k.Name, "weft.local")+kind)
	})
	slices.Sort(out)
	return strings.Join(out, " ")
}

// A container's services are at the name that it got when it was attached, or else at the first name added later,
// whatever events arrive in between.
func TestServicesAreAtTheMainName(t *testing.T) {
	ctr := docker.Container{Exposed: []docker.Port{{Number: 80, Proto: "tcp"}}, Labels: map[string]string{"weft.txt": "x", "weft.service": "http"}}
	a := &attachment{Key: "c", running: true, Default: "web.weft.local."}
	for _, tc := range []struct {
		what, names, want string
	}{
		{"no name", "", ""},
		{"only a wildcard", "*.a", "*.a"},
		{"its own name", "web www", "_http._tcp.web:SRV _http._tcp:SRV c.web web web:SRV web:TXT www"},
		{"that was removed", "www", "_http._tcp.www:SRV _http._tcp:SRV c.www www www:SRV www:TXT"},
		{"and added again", "www web", "_http._tcp.web:SRV _http._tcp:SRV c.web web web:SRV web:TXT www"},
	} {
		a.Names = nil
		for n := range strings.FieldsSeq(tc.names) {
			a.addName(attachedName{FQDN: n + ".weft.local.", Addr: netip.MustParseAddr("10.32.0.1")})
		}

		for _, event := range []bool{false, true} {
			if event || a.Offers == nil {
				a.applySpec(dockerSpec(ctr), "weft.local")
			}
			if got := foundAt(a); got != tc.want {
				t.Errorf("%s, after an event %v: %s, want %s", tc.what, event, got, tc.want)
			}
		}
	}
}

// A container that was attached without a name and named later is like any other: its services and
// its health are published.
func TestContainerNamedAfterAttach(t *testing.T) {
	c := docker.Container{ID: "c", Name: "web", Unhealthy: true, Exposed: []docker.Port{{Number: 80, Proto: "tcp"}}}
	to := dockerSpec(c)
	got := []ipam.Allocation{{Container: c.ID, Addr: pfx("10.32.0.1/12")}}
	named := buildAttachment(nil, to, attachRequest{}, got, "web.weft.local.", "weft.local")
	req := attachRequest{WithoutDNS: true}
	later := buildAttachment(nil, to, req, got, "web.weft.local.", "weft.local")
	if got := foundAt(later); got != "" || later.Default != "" {
		t.Errorf("a container without a name has the records %s, want none", got)
	}

	later.addName(attachedName{FQDN: "web.weft.local.", Addr: got[0].Addr.Addr()})
	records := foundAt(named)
	if want := "web:SRV"; !strings.Contains(records, want) {
		t.Errorf("the records if named at the attach = %q, want it to contain %q", records, want)
	}
	if got := foundAt(later); got != records {
		t.Errorf("the records if named later = %v, want %v", got, records)
	}
	if !named.Unhealthy {
		t.Error("the container that was named at the attach is healthy, want unhealthy")
	}
	if !later.Unhealthy {
		t.Error("the container that was named later is healthy, want unhealthy")
	}
}

// A container's service records are stored with its attachment whenever they change.
func TestServiceRecordsAreStored(t *testing.T) {
	h := joined(t)
	h.store.txData.attached = map[string]*attachment{"c": {Key: "c"}}
	for _, ports := range [][]docker.Port{{{Number: 80, Proto: "tcp"}}, {{Number: 80, Proto: "udp"}, {Number: 81, Proto: "tcp"}}, nil} {
		a := &attachment{Key: "c", Addrs: []netip.Prefix{pfx("10.32.0.1/12")}}
		a.applySpec(dockerSpec(docker.Container{ID: "c", Exposed: ports}), "weft.local")
		if err := h.store.putIfChanged(a); err != nil {
			t.Fatal(err)
		}
		stored, err := loadAttachments(h.file)
		if err != nil {
			t.Fatalf("ports %v: loadAttachments: %v", ports, err)
		}
		if stored["c"] == nil {
			t.Fatalf("ports %v: the attachment is not stored", ports)
		}
		if !slices.Equal(stored["c"].Offers, a.Offers) {
			t.Errorf("ports %v: stored records = %v, want %v", ports, stored["c"].Offers, a.Offers)
		}
		if len(a.Offers) != len(ports) {
			t.Errorf("ports %v: records = %+v, want %d", ports, a.Offers, len(ports))
		}
	}
}

// A container that exposes every port leaves room for the names of the host's other containers. The records
// from its labels are kept.
func TestServiceRecordsAreLimited(t *testing.T) {
	c := docker.Container{Labels: map[string]string{workload.LabelService: "rtp/udp=20000",
		workload.LabelText + ".owner": "ops"}}
	for n := range 16384 {
		c.Exposed = append(c.Exposed, docker.Port{Number: uint16(49152 + n), Proto: "udp"})
	}
	ads := advertisements(dockerSpec(c), "weft.local")
	if len(ads) != maxAdvertisements {
		t.Errorf("len(ads) = %v, want %v", len(ads), maxAdvertisements)
	}
	for _, want := range []advertisement{{Service: "_rtp._udp", Port: 20000}, {Text: "owner=ops"}, {Port: 49152}} {
		if !slices.Contains(ads, want) {
			t.Errorf("the labelled record %+v is missing", want)
		}
	}
}

// If there are too many records, services are dropped last, because there are few of them and their clients have no
// alternative. TXT records have the next priority.
func TestRecordLimitPrefersServicesThenTextsThenPorts(t *testing.T) {
	count := func(texts, ports int) (got [3]int) {
		c := docker.Container{Labels: map[string]string{workload.LabelService: "http=80,rtp/udp=20000"}}
		for i := range texts {
			c.Labels[fmt.Sprintf("%s.k%03d", workload.LabelText, i)] = "v"
		}
		for i := range ports {
			c.Exposed = append(c.Exposed, docker.Port{Number: uint16(1000 + i), Proto: "tcp"})
		}

		ads := advertisements(dockerSpec(c), "weft.local")
		for _, o := range ads {
			got[o.rank()]++
		}
		if !slices.IsSortedFunc(ads, advertisement.compare) {
			t.Errorf("the records of %d texts and %d ports are not sorted: %v", texts, ports, ads)
		}
		return got
	}

	for _, x := range []struct {
		texts, ports int
		want         [3]int
	}{{10, 10, [3]int{2, 10, 10}}, {300, 0, [3]int{2, 254, 0}}, {300, 300, [3]int{2, 254, 0}}, {100, 300, [3]int{2, 100, 154}}} {
		if got := count(x.texts, x.ports); got != x.want {
			t.Errorf("%d texts and %d ports yield %v services, texts and ports, want %v", x.texts, x.ports, got, x.want)
		}
	}
}
