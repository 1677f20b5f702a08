package explain

import (
	"strings"
	"testing"

	"weft/dns"
	"weft/router/attach"
)

func TestHintFitsTheOriginOfTheRules(t *testing.T) {
	for from, want := range map[attach.AccessOrigin]string{
		attach.AccessLabel: "add web:80 to its label weft.allow, or pass it …",
		attach.AccessFlag:  "pass web:80 and all present rules …; --allow overrides its label …--remove-allow`, which opens …",
	} {
		w := newCauseWorld(t)
		w.remote.in.Local[0].Access = attach.Access{From: from, Rules: "backup:80"}
		w.remote.reconcile()
		w.showsLines(t, "web db:80", `host2 !! …is denied: no rule matches in "backup:80" | `+want)
	}

	// Release 0.17.0 does not report the origin.
	if got := addRuleHint("web:80", "its", ""); !strings.Contains(got, "unless --allow overrides that") {
		t.Errorf("for an unknown origin, the hint is %q", got)
	}
}

// The projects shop and blog each have an app on one network, and store belongs to shop.
func TestRuleMeansTheOwnProject(t *testing.T) {
	const explanation = "; the rule app:80 means only the containers of the target's own Compose project…"
	for _, tt := range []struct{ rules, args, want string }{
		{"app:80", "shop-app-1 store:80", "host1 ok …is allowed by the rule app:80…"},
		{"app:80", "blog-app-1 store:80", `host1 !! …"app:80"` + explanation + " | add blog-app-1.weft:80 to…"},
		{"app:80", "10.33.0.8 store:80", `host1 !! …"app:80"` + explanation + " | add 10.33.0.8:80 to…"},
		{"app:81", "blog-app-1 store:80", `host1 !! …"app:81" | add blog-app-1.weft:80 to…`},
		{"app:81", "shop-app-1 store:80", `host1 !! …"app:81" | add shop-app-1:80 to…`},
		{"app:80,blog-app-1.weft:80", "blog-app-1 store:80", "host1 ok …is allowed by the rule blog-app-1.weft:80…"},
	} {
		w := newCauseWorld(t)
		for project, address := range map[string]string{"shop": "10.33.0.7", "blog": "10.33.0.8"} {
			id := strings.Repeat(address[len(address)-1:], 12)
			for _, r := range []dns.Record{
				named("app", address, there),
				named(project+"-app-1", address, there),
				{Name: dns.ProjectName(id) + ".weft.local.", Text: dns.ProjectMark + project, Host: there.String()},
			} {
				r.ContainerID = id
				w.add(t, r)
			}
		}
		w.add(t, named("store", "10.32.0.5", here))
		w.run("store", "10.32.0.5/12", attach.AccessLabel, tt.rules)
		w.in.Local[len(w.in.Local)-1].Access.Compose.Project = "shop"
		w.reconcile()
		w.showsLines(t, tt.args, tt.want)
	}
}
