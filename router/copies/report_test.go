package copies

import (
	"slices"
	"strings"
	"testing"

	"weft/docker"
)

func TestNoticesAndFindings(t *testing.T) {
	// copyWith returns a container that has run under an earlier release.
	copyWith := func(role string, running bool, data ...string) docker.ServiceContainer {
		c := db("db", role)
		c.New, c.Running, c.Data = false, running, data
		return c
	}
	plain, stopped := copyWith("", true, "data"), copyWith("", false, "data")
	replica, primary, stateless := copyWith("replica", true, "data"), copyWith("primary", true), copyWith("", true)
	type list = []docker.ServiceContainer

	for title, tt := range map[string]struct {
		host1, host2 list
		roles        string
		said         string // on host2: the notices' codes, and the marks of the findings
	}{
		"a lone database":        {nil, list{plain}, "host2:home", ""},
		"replicas on one host":   {nil, list{plain, plain}, "host2:home", "??"},
		"those without state":    {list{stateless}, list{stateless, stateless}, "", ""},
		"a pair":                 {list{plain}, list{plain}, "host1:shared host2:shared", "several-copies --"},
		"a pair, stopped here":   {list{plain}, list{stopped}, "host1:shared host2:shared", ""},
		"state only over there":  {list{plain}, list{stateless}, "host1:home", "several-copies --"},
		"labelled replicas":      {list{replica}, list{replica, replica}, "host1:replica host2:replica", ""},
		"a home and its replica": {list{replica}, list{plain}, "host1:replica host2:home", ""},
		"superseded":             {list{primary}, list{plain}, "host1:home host2:superseded", "copy-superseded"},
		"superseded and stopped": {list{primary}, list{stopped}, "host1:home host2:superseded", ""},
		"a primary's replica":    {list{primary}, list{replica}, "host1:home host2:superseded", ""},
	} {
		t.Run(title, func(t *testing.T) {
			host1, host2 := newHosts(t)
			host1.containers, host2.containers = slices.Clone(tt.host1), slices.Clone(tt.host2)
			host1.expectRoles(tt.roles)

			var said []string
			for _, n := range host2.Notices() {
				said = append(said, string(n.Code))
			}
			for _, f := range host2.Findings() {
				said = append(said, map[bool]string{true: "--", false: "??"}[f.Note])
				if !f.OK || !strings.Contains(f.Try, "weft.copy=replica") {
					t.Errorf("%+v is a problem, or lacks the label", f)
				}
			}
			if got := strings.Join(said, " "); got != tt.said {
				t.Errorf("host2 says %q, want %q", got, tt.said)
			}
		})
	}
}
