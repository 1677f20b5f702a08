package attach

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/api/workload"
	"weft/router/payload"
)

func TestTraefikLabels(t *testing.T) {
	type labels = map[string]string
	for _, tc := range []struct {
		labels  labels
		tags    []string
		problem string
	}{
		{labels{"traefik.a": "secret"}, nil, ""},
		{labels{"traefik.enable": "false", "traefik.a": "secret"}, nil, ""},
		{labels{"traefik.enable": "True", "traefik.a": "b=c", "other": "x"},
			[]string{"traefik.a=b=c", "traefik.enable=true"}, ""},
		{labels{"traefik.enable": "true", "Traefik.http.routers.A.Middlewares": "auth", "Traefik.http.routers.A.rule": "x"},
			[]string{"traefik.enable=true", "traefik.http.routers.A.Middlewares=auth"}, ""},
		{labels{"traefik.enable": "true", "Traefik.a.middlewares": "stray", "traefik.a.middlewares": "auth"},
			[]string{"traefik.a.middlewares=auth", "traefik.enable=true"}, ""},
		{labels{"traefik.enable": "yes"}, nil, "use true or false"},
		{labels{"traefik.enable": "true", "traefik.a": strings.Repeat("secret", 3000)}, nil, "use at most 16384"},
	} {
		tags, problem := traefikTags(tc.labels)
		if !slices.Equal(tags, tc.tags) {
			t.Errorf("traefikTags(%.80v): tags = %.80v, want %.80v", tc.labels, tags, tc.tags)
		}
		if !strings.Contains(problem, tc.problem) {
			t.Errorf("traefikTags(%.80v): problem = %q, want it to contain %q", tc.labels, problem, tc.problem)
		}
		if tc.problem == "" && problem != "" {
			t.Errorf("traefikTags(%.80v): problem = %q, want none", tc.labels, problem)
		}
		if strings.Contains(problem, "secret") {
			t.Errorf("traefikTags(%.80v): the problem reveals a label's value: %.80q", tc.labels, problem)
		}
	}
}

func TestNameThatCarriesTags(t *testing.T) {
	for _, c := range []struct{ compose, aliases, want string }{
		{"web", "all.d. host.d. web.d.", "web.d."},
		{"", "host.d. name.d. web.d.", "web.d."},
		{"web", "host.d.", ""},
	} {
		spec := Spec{
			Name:     "Name",
			Hostname: "host",
			Labels:   map[string]string{labelTraefik: "true", labelComposeService: c.compose},
		}
		if got := readLabels(spec, strings.Fields(c.aliases), "d").Service; got != c.want {
			t.Errorf("%v: Service = %q, want %q", c, got, c.want)
		}
	}
}

func TestHostTagLimit(t *testing.T) {
	m := &Manager{store: &store{txData: storeTx{attached: map[string]*attachment{}}}}
	m.opts.Domain = "d"
	const fit = maxHostTagBytes / payload.MaxTagBytes
	for i := range fit + 2 {
		name := fmt.Sprint("c", i)
		m.store.txData.attached[name] = &attachment{
			Key:       name,
			Name:      name,
			Names:     []attachedName{{FQDN: name + ".d."}},
			Readiness: readiness{StartedAt: time.Unix(int64(i), 0)},
			Labels:    labelState{Tags: []string{strings.Repeat("x", payload.MaxTagBytes-2)}},
			running:   i > 0,
		}
	}

	tags, notices := m.Tags()
	if len(tags) != fit {
		t.Errorf("tags = %+v, want %d", tags, fit)
	} else if tags[0].Service != "c1" {
		t.Errorf("the first service = %q, want \"c1\"", tags[0].Service)
	}
	if len(notices) != 1 {
		t.Fatalf("notices = %+v, want one", notices)
	}
	if want := fmt.Sprintf("container c%d: ", fit+1); !strings.HasPrefix(notices[0].Message, want) {
		t.Errorf("notice = %q, want it to begin with %q", notices[0].Message, want)
	}
}

func TestHostAddressesHaveNoSubnets(t *testing.T) {
	addr := netip.MustParsePrefix("10.32.0.1/12")
	for key, want := range map[string]int{"abc": 1, netnsPrefix + "/x": 1, ownPrefix + "expose": 0, reservationPrefix + "x": 0} {
		a := &attachment{Key: key, Addrs: []netip.Prefix{addr}}
		m := &Manager{store: &store{txData: storeTx{attached: map[string]*attachment{key: a}}}}
		if got := m.SubnetsOf(addr.Addr()); len(got) != want {
			t.Errorf("%s: SubnetsOf = %v, want %d subnets", key, got, want)
		}
	}
}

// The label weft.audit applies only to a container that is open anyway.
func TestAuditOpensNothing(t *testing.T) {
	const key = "netns:/run/netns/db"
	for _, from := range []AccessOrigin{"", AccessOpen, AccessLabel, AccessFlag, AccessLost, AccessReset} {
		before := Access{From: from}
		after := before.withLabels(key, map[string]string{"weft.audit": "true"})
		if after.From != from || after.Audit == before.Restricted() {
			t.Errorf("%+v becomes %+v", before, after)
		}

		after = after.withLabels(key, map[string]string{"weft.audit": "true", "weft.allow": "api"})
		if !after.Restricted() || after.Audit {
			t.Errorf("with weft.allow, %+v becomes %+v", before, after)
		}
	}
}

func TestMalformedSwitchIsReported(t *testing.T) {
	for value, want := range map[string]int{"true": 0, "false": 0, "maybe": 2} {
		l := readLabels(Spec{Labels: map[string]string{workload.LabelWithoutDNS: value, "weft.audit": value}}, nil,
			"weft.local")
		if len(l.Warnings) != want {
			t.Errorf("label value %s: warnings = %q, want %d", value, l.Warnings, want)
		}
	}
}

func TestMisspelledLabelCloses(t *testing.T) {
	open, onlyAPI := Access{From: AccessOpen}, Access{From: AccessLabel, Rules: "api:80"}
	for _, tt := range []struct {
		labels       map[string]string
		before, want Access
	}{
		{map[string]string{"weft.alow": "api:80"}, Access{}, onlyAPI},
		{map[string]string{"weft-allow": "api:80"}, Access{From: AccessUnread}, onlyAPI},
		{map[string]string{"weft.allow:api:80": ""}, Access{}, Access{From: AccessLabel}},
		{map[string]string{"weft.allow": "api:80", "weft.allowed": "*"}, Access{}, onlyAPI},
		{map[string]string{"web.allow": "api:80", "weft.audt": "true"}, Access{}, open},
		{map[string]string{"weft.alow": "api:80"}, open, open}, // from release 0.16.0
	} {
		// A later inspection must come to the same result.
		got := tt.before.withLabels(dockerID("c1"), tt.labels)
		if again := got.withLabels(dockerID("c1"), tt.labels); got != tt.want || again != tt.want {
			t.Errorf("%v after %+v: got %+v and then %+v, want %+v", tt.labels, tt.before, got, again, tt.want)
		}
	}
}

// A container cannot be refused for its labels, so too many cause warnings. They never displace its access rules.
func TestThousandsOfLabels(t *testing.T) {
	for _, tt := range []struct {
		prefix, lastWarning string
		records, warnings   int
	}{
		{"weft.txt.k", "more than 256 services and TXT records", maxAdvertisements, 1},
		{"weft.a", "4990 more mistakes", 0, maxLabelWarnings + 1},
	} {
		spec := Spec{Labels: map[string]string{workload.LabelAllow: "api:80"}}
		for i := range 5000 {
			spec.Labels[fmt.Sprint(tt.prefix, i)] = "v"
		}

		warnings := labelWarnings(spec, "weft.local")
		if len(warnings) != tt.warnings || !strings.Contains(warnings[len(warnings)-1], tt.lastWarning) {
			t.Errorf("%s: %d warnings, want %d that end with %q", tt.prefix, len(warnings), tt.warnings, tt.lastWarning)
		}
		if got := len(advertisements(spec, "weft.local")); got != tt.records {
			t.Errorf("%s: %d records, want %d", tt.prefix, got, tt.records)
		}
		if got := (Access{}).withLabels(dockerID("c1"), spec.Labels); got != (Access{From: AccessLabel, Rules: "api:80"}) {
			t.Errorf("%s: the rules are %+v", tt.prefix, got)
		}
	}
}
