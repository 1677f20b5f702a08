package attach

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"weft/api/workload"
	"weft/dns"
)

func TestBalanceLabel(t *testing.T) {
	var many []string
	for i := range maxBalanced + 1 {
		many = append(many, fmt.Sprint("s", i))
	}

	for _, test := range []struct{ value, names, warning string }{
		{"api", "api", ""},
		{` "API" `, "api", ""},
		{"web, api.weft.local.,web,", "api web", ""},
		{"", "", `weft.balance=NAME`},
		{"true", "", `invalid name "true"`},
		{"api:8080,web", "web", `invalid name "api:8080"`},
		{"*.api", "", "invalid name"},
		{"tasks.api.weft.local", "", "invalid name"},
		{"api.example.com", "", "invalid name"},
		{strings.Join(many, ","), "", "more than 256 names"},
	} {
		spec := Spec{Labels: map[string]string{workload.LabelBalance: test.value}}
		names, _ := balancedNames(spec.Labels, "weft.local")
		warnings := labelWarnings(spec, "weft.local")
		got := strings.ReplaceAll(strings.Join(names, " "), ".weft.local.", "")
		if (got != test.names && len(names) != maxBalanced) ||
			len(warnings) != min(1, len(test.warning)) || !strings.Contains(fmt.Sprint(warnings), test.warning) {
			t.Errorf("label %.40q: names %.40q, warnings %q; want %.40q, %q",
				test.value, got, warnings, test.names, test.warning)
		}
	}
}

func TestAffinityLabel(t *testing.T) {
	for _, test := range []struct {
		labels  map[string]string
		marked  bool
		warning string
	}{
		{map[string]string{workload.LabelBalance: "ftp"}, false, ""},
		{map[string]string{workload.LabelBalance: "ftp", workload.LabelAffinity: "client"}, true, ""},
		{map[string]string{workload.LabelBalance: "ftp", workload.LabelAffinity: ` "Client" `}, true, ""},
		{map[string]string{workload.LabelBalance: "ftp", workload.LabelAffinity: ""}, false,
			"weft.balance.affinity=client"},
		{map[string]string{workload.LabelBalance: "ftp", workload.LabelAffinity: "ip\x1b"}, false,
			`invalid value "ip\x1b"`},
		{map[string]string{workload.LabelAffinity: "client"}, false, "without weft.balance=NAME"},
	} {
		a := &attachment{Key: dockerID("c1"), Addrs: []netip.Prefix{pfx("10.32.0.1/12")}}
		a.applySpec(Spec{Key: a.Key, Labels: test.labels}, domain)
		marked := false
		warnings := a.Labels.Warnings
		a.emitNames(domain, func(n attachedName) { marked = marked || n.Data == dns.AffinityMark })
		if marked != test.marked || len(warnings) != min(1, len(test.warning)) ||
			!strings.Contains(fmt.Sprint(warnings), test.warning) {
			t.Errorf("labels %q: affinity %t, warnings %q; want %t, %q",
				test.labels, marked, warnings, test.marked, test.warning)
		}
	}
}

func FuzzBalanceLabel(f *testing.F) {
	for _, seed := range []string{"api", "a,b", "", ",", "'a.weft.local'", "\x00"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, value string) {
		names, warnings := balancedNames(map[string]string{workload.LabelBalance: value}, "weft.local")
		if len(names)+len(warnings) == 0 || len(names) > maxBalanced {
			t.Errorf("label %q yields %d names, want 1 to %d or a warning", value, len(names), maxBalanced)
		}
		for _, name := range names {
			if valid, _ := dns.ParseName(name, "weft.local"); valid != name {
				t.Errorf("label %q yields the invalid name %q", value, name)
			}
		}
	})
}
