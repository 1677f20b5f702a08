package explain

import (
	"strings"
	"testing"

	"weft/api/report"
	"weft/router/attach"
)

func TestExplainStopped(t *testing.T) {
	w := newWorld(t)
	w.run("web", "10.32.0.2/12", attach.AccessOpen, "")
	namesake := named("cache", "10.33.5.1", there)
	namesake.PrefixLen = 24
	w.add(t, named("web", "10.32.0.2", here), named("api", "10.33.0.1", there), namesake)
	w.reconcile()
	listed := map[string][]report.Service{}
	add := func(name, network, addr, state string) {
		replicas := []report.Replica{{Nickname: "host2", Address: prefix(addr).Addr(), State: state}}
		listed[name] = append(listed[name], report.Service{Name: name, Network: network, Subnet: prefix(addr).Masked(), Replicas: replicas})
	}
	add("db", "blog", "10.33.5.2/24", report.ReplicaStopped)
	add("db", "weft", "10.33.0.2/12", report.ReplicaStopped)
	add("cache", "weft", "10.33.0.3/12", report.ReplicaCompleted)
	add("api", "weft", "10.33.0.4/12", report.ReplicaStopped)
	add("mail", "blog", "10.33.5.3/24", report.ReplicaStopped)
	w.opts.Listed = func(name string) []report.Service { return listed[name] }

	for args, want := range map[string]string{
		"web db:5432":   "!! web to db port 5432 fails: db is stopped on host2 (network weft)",
		"web cache:80":  "!! web to cache port 80 fails: cache is stopped on host2 (network weft); another cache runs on 10.33.5.0/24, which web is not on",
		"web api:80":    "ok web (10.32.0.2) to api (10.33.0.1) port 80 is allowed",
		"web mail:25":   "mail is stopped on host2 (network blog)",
		"mail web:80":   "mail is stopped on host2 (network blog)",
		"web nobody:80": `nothing on the mesh is named "nobody"`,
	} {
		source, target, _ := strings.Cut(args, " ")
		results, err := w.explain(t.Context(), source, target)
		got := ""
		if err != nil {
			got = err.Error()
		}
		for _, r := range results {
			got += map[bool]string{true: "ok ", false: "!! "}[r.OK] + r.Text
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%s:\n got %q\nwant %q", args, got, want)
		}
	}
}
