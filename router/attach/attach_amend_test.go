package attach

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"weft/api/workload"
	"weft/host/netns"
)

func TestAllowChangesOnlyTheRules(t *testing.T) {
	h := newRealHost(t)
	key := dockerID("c1")
	h.engine.set("", key, h.process())
	attach := func(req Request, want Access) {
		t.Helper()
		req.Container = "c1"
		out, err := h.Attach(t.Context(), req)
		if err != nil || fmt.Sprint(out.Addresses) != "[10.32.9.9]" {
			t.Fatalf("request %+v returned %+v, %v; want the address 10.32.9.9", req, out, err)
		}
		if a := h.store.get(key); withoutSlot(a.Access) != want || len(a.Addrs) != 1 || !a.NoMulticast {
			t.Errorf("request %+v stored %+v, want only the access rules changed to %+v", req, a, want)
		}
	}

	attach(Request{Addrs: []string{"10.32.9.9/24"}, NoMulticastRoute: true}, Access{From: AccessOpen})
	attach(Request{Allow: new(""), NoMulticastRoute: true}, Access{From: AccessFlag})
	attach(Request{Allow: &onlyAPI.Rules}, onlyAPI)
	attach(Request{RemoveAllow: true}, Access{From: AccessOpen})
}

func TestRulesByAnyName(t *testing.T) {
	h := newRealHost(t)
	const alloc = "cni:5d3c1b7e-0000-4000-8000-000000000001:eth0"
	id := strings.Repeat("0123456789abcdef", 4)
	pid := h.process()
	pod := "cni:" + id + ":eth0"
	nsid, err := netns.ID(pidNetNS(pid))
	if err != nil {
		t.Fatal(err)
	}
	labels := workloadInfo{Labels: map[string]string{workload.LabelAllow: "web"}}
	h.stored(
		withAddr(1, attachment{Key: pod, Name: "db.shop", NSID: nsid, running: true, Workload: labels}),
		withAddr(2, attachment{Key: alloc}),
		withAddr(3, attachment{Key: "podman:b:eth0", Name: "c1"}),
	)
	h.engine.set("", dockerID("c1"), 0)
	h.engine.set("", dockerID("c2"), pid)

	for name, key := range map[string]string{
		"db.shop":                pod,
		id[:12]:                  pod,
		pod:                      pod,
		fmt.Sprint("pid:", pid):  pod,
		"netns:" + pidNetNS(pid): pod,
		"c2":                     pod,
		alloc:                    alloc,
		"5d3c1b7e":               alloc,
	} {
		rules := fmt.Sprint("*:", len(name))
		_, err := h.Attach(t.Context(), Request{Container: name, Allow: &rules})
		if got := h.store.get(key).Access; err != nil || got.Rules != rules {
			t.Errorf("%s: stored %+v, %v; want the rules %q", name, got, err, rules)
		}

		out, err := h.Attach(t.Context(), Request{Container: name, RemoveAllow: true})
		if got := h.store.get(key).Access; err != nil || (key == pod) != (got.Rules == "web" && len(out.Warnings) == 1) ||
			(key == alloc && got.Restricted()) {
			t.Errorf("%s after the removal: stored %+v, returned %+v, %v; want the rules of the label only",
				name, got, out, err)
		}
	}

	for want, req := range map[string]Request{
		"matches several containers": {Container: "c1", Allow: new("*")},
		"only its access rules":      {Container: "db.shop", Allow: new("*"), RewriteHosts: true},
		"exclude each other":         {Container: "db.shop", Allow: new("*"), RemoveAllow: true},
		"--label is for":             {Container: "db.shop", Labels: map[string]string{}},
		"did you mean weft.allow?":   {Container: "pid:1", Labels: map[string]string{"weft.alow": ""}},
		"would have no effect":       {Container: "pid:1", Labels: map[string]string{"app": ""}},
	} {
		if _, err := h.Attach(t.Context(), req); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestLabelsMeanTheSameInEveryRuntime(t *testing.T) {
	labels := map[string]string{
		workload.LabelAllow:   "api:80",
		workload.LabelBalance: "web",
		workload.LabelService: "http=80",
		"traefik.enable":      "true",
		"weft.prot":           "1",
	}
	describe := func(key string) string {
		a := withAddr(1, attachment{Key: key})
		a.applySpec(Spec{Key: key, Labels: labels}, domain)
		return fmt.Sprint(a.Access.Rules, a.Balance, a.Offers, a.Labels.Warnings, slices.Contains(a.Labels.Tags, "traefik.enable=true"))
	}

	const want = "api:80[web.weft.local.] [{_http._tcp 80 }] [unknown label weft.prot: did you mean weft.port?] true"
	for _, key := range []string{dockerID("c1"), "cni:a:eth0", "podman:a:eth0", "netns:/a"} {
		if got := describe(key); got != want {
			t.Errorf("%s: %s, want %s", key, got, want)
		}
	}
}

func TestLabelsOfBareNamespace(t *testing.T) {
	h := newRealHost(t)
	key := fmt.Sprint("pid:", h.process())
	for _, tc := range []struct {
		req  Request
		want string
	}{
		{Request{Addrs: []string{"10.32.9.9/24"}, Labels: map[string]string{workload.LabelAllow: "api", workload.LabelBalance: "a"}}, "api[a.weft.local.]"},
		{Request{Addrs: []string{"10.32.9.9/24"}}, "api[a.weft.local.]"},
		{Request{Labels: map[string]string{workload.LabelBalance: "b"}}, "api[b.weft.local.]"},
		{Request{RemoveAllow: true}, "[b.weft.local.]"},
	} {
		tc.req.Container = key
		if _, err := h.Attach(t.Context(), tc.req); err != nil {
			t.Fatal(err)
		}
		if a := h.store.get(key); fmt.Sprint(a.Access.Rules, a.Balance) != tc.want || len(a.Addrs) != 1 {
			t.Errorf("%+v: %+v, want %s", tc.req, a, tc.want)
		}
	}
}

// The cases are the warnings about rules and labels that finishAttach adds, in the life of one namespace.
func TestWarningsOfAnAttach(t *testing.T) {
	h := newRealHost(t)
	key := fmt.Sprint("pid:", h.process())
	for _, tc := range []struct {
		name        string
		detachFirst bool
		req         Request
		want        string // a part of the only warning; empty: there is none
	}{
		{name: "first rules", req: Request{Allow: new("api,web")}},
		{name: "rules not mentioned"},
		{name: "fewer rules", req: Request{Allow: new("api")}, want: "has dropped these: web"},
		{name: "inherited rules", detachFirst: true, want: "keeps its earlier access rules"},
		{name: "no rules", req: Request{RemoveAllow: true}, want: "now has no access rules"},
		{name: "invalid label", req: Request{Labels: map[string]string{workload.LabelBalance: "true"}},
			want: "invalid name"},
	} {
		if tc.detachFirst {
			if err := h.store.drop(key); err != nil {
				t.Fatal(err)
			}
		}

		tc.req.Container, tc.req.Addrs = key, []string{"10.32.9.9/24"}
		out, err := h.Attach(t.Context(), tc.req)
		if err != nil || len(out.Warnings) != min(1, len(tc.want)) || !strings.Contains(fmt.Sprint(out.Warnings), tc.want) {
			t.Errorf("%s: Attach = %+v, %v; want the warning %q", tc.name, out, err, tc.want)
		}
	}
}

// Rules reach a container both with a new address and without one, by different code.
func TestAllowNamesOtherReplicas(t *testing.T) {
	h := newRealHost(t)
	h.engine.labels = scriptSpec("c1", "shop/db/1", nil).Labels
	h.engine.set("", dockerID("c1"), h.process())
	sibling := attachment{Key: dockerID("c2"), Name: "c2", Access: Access{}.withLabels("c2", h.engine.labels)}
	h.stored(withAddr(1, sibling))

	address := []string{"10.32.9.9/24"}
	for _, tc := range []struct {
		req   Request
		warns bool
		next  string // the service's rules
	}{
		{Request{Addrs: address, Allow: new("api")}, true, "api"},
		{Request{Allow: new("api,web")}, true, "api,web"},
		{Request{Addrs: address}, false, "api,web"},
		{Request{Addrs: address, RemoveAllow: true}, false, ""},
	} {
		tc.req.Container = "c1"
		out, err := h.Attach(t.Context(), tc.req)
		if warns := strings.Contains(fmt.Sprint(out.Warnings), "repeat the command for them: c2"); err != nil || warns != tc.warns {
			t.Errorf("Attach(%+v) = %+v, %v; want a warning: %t", tc.req, out, err, tc.warns)
		}
		if got := h.store.ruleEntries()[sibling.Access.Compose.Slot].Access.Rules; got != tc.next {
			t.Errorf("after Attach(%+v), the service has the rules %q, want %q", tc.req, got, tc.next)
		}
	}
}
