package attach

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"weft/api/workload"
	"weft/docker"
	"weft/router/payload"
)

// served returns the records of a container's services.
func served(c docker.Container) (out []attachedName) {
	ads := advertisements(dockerSpec(c), "weft.local")
	emitServices(ads, "web.weft.local.", "weft.local", "c.web.weft.local.", func(n attachedName) { out = append(out, n) })
	slices.SortFunc(out, func(a, b attachedName) int { return a.key("").Compare(b.key("")) })
	return out
}

func TestServices(t *testing.T) {
	ctr := docker.Container{Exposed: []docker.Port{{Number: 53, Proto: "udp"}, {Number: 80, Proto: "tcp"}, {Number: 443, Proto: "tcp"}}}
	for _, tc := range []struct {
		labels   map[string]string
		want     string // in addition to the SRV records of the exposed ports
		warnings int
	}{
		{nil, "", 0},
		{map[string]string{"weft.service": "http"}, "_http._tcp.web 80 _http._tcp 80", 0},
		{map[string]string{"weft.service": "HTTP, domain/udp ,x=99", "weft.port": "8080"},
			"_domain._udp.web 8080 _domain._udp 8080 _http._tcp.web 8080 _http._tcp 8080 _x._tcp.web 99 _x._tcp 99", 0},
		{map[string]string{"weft.service": " \"http/tcp = 8080\" ", "weft.port": "9"}, "_http._tcp.web 8080 _http._tcp 8080", 0},
		{map[string]string{"weft.service": "http", "weft.port": " 8080 "}, "_http._tcp.web 8080 _http._tcp 8080", 0},
		{map[string]string{"weft.service": "http", "weft.port": "8080/tcp"}, "_http._tcp.web 8080 _http._tcp 8080", 0},
		{map[string]string{"weft.service": "domain/udp"}, "_domain._udp.web 53 _domain._udp 53", 0},
		{map[string]string{"weft.service": "sip/sctp"}, "", 1}, // no such port
		{map[string]string{"weft.service": "a b,http=0,http=99999,/tcp,=80"}, "", 5},
		{map[string]string{"weft.port": "8080", "other": "x", workload.LabelHostname: "web.weft.local"}, "", 0},
		{map[string]string{"weft.txt": "hello", "weft.txt.version": "1", "weft.txtual": "no"}, "TXT hello TXT version=1", 1},
		{map[string]string{"weft.txt": strings.Repeat("x", 256)}, "", 1},
	} {
		ctr.Labels = tc.labels
		got := ""
		for _, n := range served(ctr) {
			switch {
			case n.Type == payload.TypeTXT:
				got += " TXT " + n.Data
			case n.FQDN != "web.weft.local.":
				got += fmt.Sprintf(" %s %d", shortName(n.FQDN, "weft.local"), n.Port)
			}
		}
		if got != "" {
			got = got[1:]
		}
		if got != tc.want {
			t.Errorf("%v:\n got %s\nwant %s", tc.labels, got, tc.want)
		}
		if warnings := labelWarnings(dockerSpec(ctr), "weft.local"); len(warnings) != tc.warnings {
			t.Errorf("labels %v: warnings = %q, want %d", tc.labels, warnings, tc.warnings)
		}
	}

	ctr.Labels = nil
	if got := served(ctr); len(got) != 3 || got[0].Port != 53 || got[0].Data != "c.web.weft.local." {
		t.Errorf("records of exposed ports = %+v, want 3, the first for port 53 at c.web.weft.local.", got)
	}
}

// SRV records exist at aliases, such as Compose service names, and their number is bounded.
func TestServicesAtAliases(t *testing.T) {
	addr := pfx("10.32.0.1/12").Addr()
	a := &attachment{Key: "c", running: true, Networks: []endpoint{{Addr: addr}}, Aliases: []string{"api.weft.local."}}
	a.addName(attachedName{FQDN: "web.weft.local.", Addr: addr})
	a.Offers = []advertisement{{Text: "x"}, {Port: 80}, {Service: "_http._tcp", Port: 80}}
	const want = "_http._tcp.api:SRV _http._tcp.web:SRV _http._tcp:SRV api api:SRV c.web web web:SRV web:TXT"
	if got := foundAt(a); got != want {
		t.Errorf("records:\n got %s\nwant %s", got, want)
	}

	for i := range 50 {
		a.Aliases = append(a.Aliases, fmt.Sprintf("alias%d.weft.local.", i))
		a.Offers = slices.Insert(a.Offers, 0, advertisement{Port: uint16(1000 + i)})
	}
	got := foundAt(a)
	if n := strings.Count(got, ":SRV"); n != 53+maxAdvertisements || !strings.Contains(got, "_http._tcp.alias49:SRV") {
		t.Errorf("got %d SRV records, want %d, including alias49's: %s", n, 53+maxAdvertisements, got)
	}
}
