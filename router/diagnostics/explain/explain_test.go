package explain

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api/doctor"
	"weft/peer"
	"weft/router/attach"
)

func TestExplain(t *testing.T) {
	w := newWorld(t)
	w.run("db", "10.32.0.1/12", attach.AccessLabel, "API : 5432, 10.33.0.2:53/udp")
	w.run("web", "10.32.0.2/12", attach.AccessOpen, "")
	w.run("bad", "10.32.0.3/12", attach.AccessLabel, "80")
	apart := named("apart", "10.33.5.1", there)
	apart.PrefixLen = 24
	w.add(t, named("db", "10.32.0.1", here), named("web", "10.32.0.2", here), named("bad", "10.32.0.3", here),
		named("api", "10.33.0.1", there), named("api", "10.33.0.2", there), apart)
	w.in.Clients = [][]netip.Prefix{{prefix("10.32.0.4/12")}}
	w.reconcile()

	other := newWorld(t)
	other.run("api", "10.33.0.1/12", attach.AccessOpen, "")
	other.reconcile()
	w.opts.Call = func(ctx context.Context, _ peer.ID, _ string, body []byte) ([]byte, error) {
		return other.HandleQuery(ctx, here, body)
	}

	for question, want := range map[string][]string{
		"api db:5432": {"ok api (10.33.0.1, 10.33.0.2) to db (10.32.0.1) port 5432 is allowed by the rule api:5432"},
		"api DB:53/UDP": {
			`!! api (10.33.0.1) to DB (10.32.0.1) port 53/udp is denied: no rule matches in "API : 5432, 10.33.0.2:53/udp"; add api:53/udp to`,
			"ok api (10.33.0.2) to DB (10.32.0.1) port 53/udp is allowed by the rule 10.33.0.2:53/udp",
		},
		"10.33.0.1 10.32.0.1:5432": {"ok 10.33.0.1 to 10.32.0.1 port 5432 is allowed by the rule api:5432"},
		"db web:80":                {"ok db (10.32.0.1) to web (10.32.0.2) port 80 is allowed: web has no access rules"},
		"apart web:80":             {"!! apart (10.33.5.1) to web (10.32.0.2) port 80 is denied: they are in different subnets"},
		"web bad:80":               {"!! web (10.32.0.2) to bad (10.32.0.3) port 80 is denied: its label weft.allow is malformed"},
		"web 10.32.0.99:80":        {"!! web (10.32.0.2) to 10.32.0.99 port 80 fails: no running container has that address"},
		"web 10.33.0.1:80":         {"ok web (10.32.0.2) to 10.33.0.1 port 80 is allowed: 10.33.0.1 has no access rules"},
		"web 10.32.0.4:22":         {"ok web (10.32.0.2) to 10.32.0.4 port 22 is allowed: 10.32.0.4 has no access rules"},
		"web 250.32.0.1:80":        {"250.32.0.1 is a virtual IP"},
		"nobody db:80":             {`nothing on the mesh is named "nobody"`},
		"api db":                   {`the target "db" has no port`},
		"api fd00::a20:1":          {`the target "fd00::a20:1" has no port`},
		"10.33.0.1 [fd00::1]:80":   {"10.33.0.1 cannot connect to fd00::1"},
		"192.0.2.1 web:80":         {"!! 192.0.2.1 to web (10.32.0.2) port 80 is denied: the source is not on the mesh"},
		"api db:1-2":               {`target "db:1-2": expected one port`},
	} {
		source, target, _ := strings.Cut(question, " ")
		results, err := w.explain(context.Background(), source, target)
		var got []string
		if err != nil {
			got = append(got, err.Error())
		}
		for _, r := range results {
			got = append(got, map[bool]string{true: "ok ", false: "!! "}[r.OK]+r.Text+"; "+r.Try)
		}
		if !slices.EqualFunc(got, want, strings.HasPrefix) {
			t.Errorf("%s:\n got %q\nwant %q", question, got, want)
		}
	}
}

// Only the gateway knows which addresses of its prefix are its own or on its Docker bridges.
func TestExplainAsksGateway(t *testing.T) {
	w, gateway := newWorld(t), newWorld(t)
	w.reconcile()
	for _, each := range []*world{w, gateway} {
		each.opts.Route = func(_, _ netip.Addr) (doctor.Result, peer.ID, bool) {
			return doctor.Result{OK: true, Text: "uses the route"}, there, true
		}
	}
	w.opts.HostLocal = func() ([]netip.Prefix, error) { return nil, nil }
	gateway.opts.HostLocal = func() ([]netip.Prefix, error) { return []netip.Prefix{prefix("192.168.9.0/24")}, nil }
	w.opts.Call = func(ctx context.Context, _ peer.ID, _ string, body []byte) ([]byte, error) {
		return gateway.HandleQuery(ctx, here, body)
	}

	for target, want := range map[string]bool{"192.168.1.20:80": true, "192.168.9.9:80": false} {
		results, err := w.explain(t.Context(), "10.32.0.1", target)
		if err != nil || len(results) != 1 || results[0].OK != want {
			t.Errorf("%s: %+v, %v; want OK to be %t", target, results, err, want)
		}
	}
}

func TestExplainNameOnANetwork(t *testing.T) {
	w := newWorld(t)
	w.run("db", "10.32.1.1/24", attach.AccessLabel, "api.shop:80")
	w.in.Local[0].Addrs = append(w.in.Local[0].Addrs, prefix("10.32.2.1/24"))
	w.add(t, onNetwork("db", "10.32.2.1"), onNetwork("api", "10.32.1.2"), onNetwork("api", "10.32.2.2"),
		onNetwork("api._oneoff", "10.32.1.3"))
	w.reconcile()

	results, err := w.explain(t.Context(), "api", "db.blog:80")
	if err != nil {
		t.Fatalf("explain: %v", err)
	}
	if len(results) != 3 {
		t.Fatalf("results = %+v, want 3", results)
	}
	if want := "checked: api.shop, api.blog"; !strings.HasSuffix(results[0].Text, want) {
		t.Errorf("the first result = %q, want it to end with %q", results[0].Text, want)
	}
	if want := "cannot connect: api.shop"; !strings.HasSuffix(results[1].Text, want) {
		t.Errorf("the second result = %q, want it to end with %q", results[1].Text, want)
	}
	if want := "add api.blog:80 "; !strings.HasPrefix(results[2].Try, want) {
		t.Errorf("the third result's hint = %q, want it to begin with %q", results[2].Try, want)
	}
}
