package access

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/dns"
	"weft/router/attach"
)

func TestNoticesAboutNamesInRules(t *testing.T) {
	on := func(name, address string) dns.Record {
		r := named(name, address, here)
		r.PrefixLen, r.ContainerID = 24, address
		return r
	}

	for _, tt := range []struct {
		rules   string
		literal bool
		want    string
	}{
		{"api:80,web.shop,published,10.9.9.9", false, ""},
		{"api:80,apl:80,apl:81,api.shoq", false, "match nothing on the mesh: apl, api.shoq"},
		{"far", false, "match nothing on its networks, and rules do not connect networks: far.weft"},
		{"web", false, "share a name: web (web.shop, web.blog)"},
		{"api.shop", true, "not read as NAME.NETWORK and match nothing: api.shop"},
	} {
		w := newWorld(t)
		w.add(t, on("api", "10.32.1.2"), on("web", "10.32.1.3"), on("web", "10.32.2.3"), named("far", "10.32.0.9", here))
		w.run("db", "10.32.1.1/24", attach.AccessFlag, tt.rules)
		w.in.Local[0].Addrs = append(w.in.Local[0].Addrs, prefix("10.32.2.1/24"))
		w.in.Local[0].Access.Literal = tt.literal
		w.reconcile()

		got := w.Notices()
		if (tt.want == "" && len(got) > 0) || (tt.want != "" && (len(got) != 1 || !strings.HasSuffix(got[0].Message, tt.want))) {
			t.Errorf("%s: %v, want %q", tt.rules, got, tt.want)
		}
	}
}

// Releases up to 0.13.0 stored a target in weft.internal as it was typed, and their rules did not follow it.
func TestUpgradeAdmitsNoSourceThroughOldAlias(t *testing.T) {
	w := newWorld(t)
	w.add(t, named("web", "10.32.0.2", here),
		dns.Record{Name: "www.weft.local.", Target: "web.weft.internal.", Host: there.String()})
	w.run("db", "10.32.0.1/12", attach.AccessLabel, "www:80")
	w.allows(t, "10.32.0.1")

	const want = "the access rules of db do not admit www, because"
	if got := w.Notices(); len(got) != 1 || !strings.HasPrefix(got[0].Message, want) {
		t.Errorf("the notices are %v, want one that begins with %q", got, want)
	}
}

// A name that is older than its rule is a service's, unless it ends within a minute or is known as a job's.
func TestNameOlderThanRule(t *testing.T) {
	for _, tt := range []struct {
		name       string
		steps      string // +api and -api add and remove the name, +db and -db the rule; a duration waits
		wantNotice bool
	}{
		{"a service gets a rule, and is lost", "+api +db 61s -api", true},
		{"both appear in one plan", "+api,+db 61s -api", true},
		{"the rule's container is recreated", "+api +db 2m -db 10s +db 1s -api", true},
		{"the service is updated", "+api +db 2m -api 10s +api 1s -api", true},
		{"a job starts just before its rule", "+api +db 60s -api", false},
		{"that job later runs for longer", "+api +db 10s -api 24h +api 50m -api", false},
		{"a job starts after its rule", "+db +api 50m -api", false},
		{"a known job restarts the rule's container", "+db +api 1m -db 10s +db 30m -api", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.reconcile()

			api := named("api", "10.33.0.1", there)
			actions := map[string]func(){
				"+api": func() { w.add(t, api) },
				"-api": func() { w.remove(api) },
				"+db":  func() { w.run("db", "10.32.0.1/12", attach.AccessLabel, "api:80") },
				"-db":  func() { w.in.Local = nil },
			}
			for step := range strings.FieldsSeq(tt.steps) {
				if d, err := time.ParseDuration(step); err == nil {
					time.Sleep(d)
					continue
				}
				for action := range strings.SplitSeq(step, ",") {
					actions[action]()
				}
				w.reconcile()
			}

			if got := w.Notices(); (len(got) > 0) != tt.wantNotice {
				t.Errorf("%s: notices = %v, want any: %t", tt.name, got, tt.wantNotice)
			}
		})
	}
}

// A job that has ended raises no notice, but a service that was renamed or removed does.
func TestOnlyJobsMayBeAbsent(t *testing.T) {
	const minute, day = time.Minute, 24 * time.Hour
	for _, tt := range []struct {
		name         string
		beforeRouter bool            // the name exists when the router starts
		periods      []time.Duration // for which the name is present and absent, in turn
		wantNotice   bool
	}{
		{"a mistyped name", false, nil, true},
		{"a weekly job", false, []time.Duration{minute, 7 * day}, false},
		{"a job that no longer runs", false, []time.Duration{minute, 9 * day}, true},
		{"a frequent job", false, []time.Duration{40 * minute, minute, 40 * minute, minute}, false},
		{"a job that was slow once", false, []time.Duration{2 * time.Hour, day, minute, minute}, false},
		{"a lost service", false, []time.Duration{day, 0}, true},
		{"a service that is lost after its update", false, []time.Duration{day, minute, minute, 0}, true},
		{"a service that is lost after the router's start", true, []time.Duration{minute, 0}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.run("db", "10.32.0.1/12", attach.AccessLabel, "api:80")
			if !tt.beforeRouter {
				w.reconcile()
			}

			api := named("api", "10.33.0.1", there)
			for i, period := range tt.periods {
				if i%2 == 0 {
					w.add(t, api)
				} else {
					w.remove(api)
				}
				w.reconcile()
				time.Sleep(period)
				w.reconcile()
			}

			if got := w.Notices(); (len(got) > 0) != tt.wantNotice {
				t.Errorf("%s: notices = %v, want any: %t", tt.name, got, tt.wantNotice)
			}
		})
	}
}
