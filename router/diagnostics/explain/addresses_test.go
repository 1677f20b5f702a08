package explain

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"weft/api/report"
	"weft/peer"
	"weft/router/access"
	"weft/router/attach"
	"weft/router/payload"
)

func TestAddressesAreJudgedByTheirOwners(t *testing.T) {
	w := newWorld(t)
	w.run("db", "10.32.0.2/12", attach.AccessLabel, "published:80")
	w.add(t, named("db", "10.32.0.2", here))
	w.reconcile()
	w.in.Roles = map[peer.ID][]payload.Role{there: {{Kind: payload.RolePublisher, Addr: addr("10.33.0.9")}}}
	w.guard.Adopt(access.MakePlan(w.in))

	owners := map[string]report.AddressOwner{
		"10.33.0.1":      {Kind: report.OwnerContainer, Name: "job", State: report.WorkloadStopped},
		"10.33.5.1":      {Kind: report.OwnerClient, Name: "laptop", Subnet: prefix("10.33.5.0/24")},
		"10.33.0.9":      {Kind: report.OwnerPublished},
		"192.175.48.200": {Kind: report.OwnerPublished},
		"250.32.0.1":     {Kind: report.OwnerVirtualIP, Name: "api"},
	}
	w.opts.Whois = func(_ context.Context, a netip.Addr) (report.Whois, error) {
		owner, found := owners[a.String()]
		if !found {
			return report.Whois{}, errors.New("no owner")
		}
		owner.Host = "host2"
		return report.Whois{Address: a, Owners: []report.AddressOwner{owner}}, nil
	}

	for args, want := range map[string][]string{
		"10.33.0.7 db:80":              {"no owner"},
		"10.33.0.1 db:80":              {"10.33.0.1 belongs to container job on host2 (stopped)"},
		"10.33.5.1 db:80":              {"in different subnets", "belongs to client laptop on host2"},
		"[::ffff:10.33.0.9]:999 db:80": {"allowed by the rule published:80", "belongs to the published ports of host2"},
		"192.175.48.200 db:80":         {"allowed by the rule published:80", "192.175.48.200 belongs to"},
		"192.175.48.200 db:81":         {"no rule matches", "add published:81"},
		"250.32.0.1 db:80":             {"belongs to virtual-ip api on host2"},
		"db 192.175.48.200:80":         {"accepts no connection"},
		"db 10.33.5.1:80":              {"belongs to client laptop on host2"},
		"198.51.100.1 db:80":           {"the source is not on the mesh"},
	} {
		source, target, _ := strings.Cut(args, " ")
		results, err := w.explain(t.Context(), source, target)
		got := ""
		if err != nil {
			got = err.Error()
		}
		for _, r := range results {
			got += r.Text + "; " + r.Try + "\n"
		}
		for _, part := range want {
			if !strings.Contains(got, part) {
				t.Errorf("%s: %q lacks %q", args, got, part)
			}
		}
	}
}
