package attach

import (
	"strings"
	"testing"
)

func TestDescribeLostRules(t *testing.T) {
	flag := func(rules string) Access { return Access{From: AccessFlag, Rules: rules} }
	const dropped = "--allow replaces all rules of db, and has dropped these: "
	for name, tt := range map[string]struct {
		before, after Access
		want          string
	}{
		"the first rules":   {Access{}, flag("api:5432"), ""},
		"a longer list":     {flag("api:5432"), flag("backup:5432, api:5432"), ""},
		"another list":      {flag("api:5432 backup:5432,ci"), flag("api:5432"), dropped + "backup:5432,ci"},
		"an empty list":     {flag("api:5432"), flag(""), dropped + "api:5432"},
		"those of a label":  {Access{From: AccessLabel, Rules: "api:5432"}, flag("ci"), dropped + "api:5432"},
		"no rules any more": {flag("api:5432"), Access{}, "db now has no access rules, so it accepts connections on every port"},
		"none before":       {Access{}, Access{}, ""},
	} {
		if got := strings.Join(describeLostRules("db", tt.before, tt.after), "\n"); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
