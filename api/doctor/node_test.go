package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"weft/api/report"
)

func TestNode(t *testing.T) {
	on := report.Report{Node: &report.Node{Address: netip.MustParsePrefix("10.32.0.1/12")}}
	waiting := report.Report{Node: &report.Node{}}
	addNotices(&waiting.Router, report.NoticeNodeAddress, "weft status ipam", "no address")
	with := func(key string) report.Report {
		return report.Report{Attachments: []report.Attachment{{Container: key, Running: true}}}
	}

	for name, test := range map[string]struct {
		facts Facts
		ok    bool
		text  string // empty: no result
	}{
		"Docker only":         {Facts{Report: with("0123456789ab")}, true, ""},
		"secondary interface": {Facts{Report: with("cni:abc:net1")}, true, ""},
		"pod without a node":  {Facts{Report: with("cni:abc:eth0")}, false, "--node"},
		"healthy":             {Facts{Report: on, Conntrack: Conntrack{899, 1000}}, true, "10.32.0.1/12"},
		"conntrack unknown":   {Facts{Report: on}, true, "10.32.0.1/12"},
		"conntrack full":      {Facts{Report: on, Conntrack: Conntrack{900, 1000}}, false, "nf_conntrack_max=2000"},
		"no address":          {Facts{Report: waiting}, false, "weft status ipam"},
	} {
		var got []Result
		for _, r := range Examine(test.facts) {
			if r.Check == "node" || r.Text == "no address" {
				got = append(got, r)
			}
		}

		if test.text == "" && len(got) == 0 {
			continue
		}
		if test.text == "" {
			t.Errorf("%s: findings = %+v, want none", name, got)
		} else if len(got) != 1 {
			t.Errorf("%s: findings = %+v, want one", name, got)
		} else if got[0].OK != test.ok {
			t.Errorf("%s: OK = %v, want %v", name, got[0].OK, test.ok)
		} else if !strings.Contains(got[0].Text+got[0].Try, test.text) {
			t.Errorf("%s: finding = %q, want it to contain %q", name, got[0].Text+got[0].Try, test.text)
		}
	}
}
