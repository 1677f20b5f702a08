package proxy

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

func TestHostname(t *testing.T) {
	derived := named
	derived.HostnameFromLabel, derived.HostnameMatch, derived.HostnameReplacement = "role", regexp.MustCompile(`^aws-[0-9]+-(.*)$`), "app-$1"
	withoutDNS := derived
	withoutDNS.WithoutDNSLabel = "quiet"
	longest := strings.Repeat("a", 53)

	for _, c := range []struct {
		o                  Options
		name, body         string
		want, label, warns string
	}{
		{o: named, name: "Web-1", want: "Web-1", label: "made"},
		{o: named, name: longest, want: longest, label: "made"},
		{o: named, name: longest + "a"},
		{o: named, name: ""},
		{o: named, name: "shop_web_1"},
		{o: named, name: "a.b"},
		{o: Options{}, name: "web"},
		{o: derived, name: "web", want: "web", label: "made"},
		{o: derived, name: "aws-127-db", want: "app-db"},
		{o: derived, name: "web", body: `"Labels":{"role":"aws-127-db"}`, want: "app-db"},
		{o: derived, name: "", body: `"Labels":{"role":"db_1.prod"}`, want: "db_1.prod"},
		{o: derived, name: "web", body: `"Labels":{"role":"db.weft.local"}`, want: "db"},
		{o: derived, name: "web", body: `"Labels":{"role":""}`, want: "web", label: "made"},
		{o: derived, name: "web", body: `"Labels":{"role":"a b"}`, warns: "not a valid DNS name"},
		{o: derived, name: "aws-1-" + longest, warns: "exceeds 64 bytes"},
		{o: derived, name: "aws-127-db", body: `"Hostname":"mine"`, want: "mine"},
		{o: withoutDNS, name: "aws-127-db", label: "quiet"},
	} {
		out, err := rewriteCreate([]byte("{"+c.body+"}"), c.name, c.o, networks)
		var got createRequest
		if err != nil || json.Unmarshal(out.body, &got) != nil {
			t.Fatalf("%s %s: change returned %v, want valid JSON:\n%s", c.name, c.body, err, out.body)
		}
		delete(got.Labels, "role")
		labelled := (len(got.Labels) == 0 && c.label == "") || (len(got.Labels) == 1 && got.Labels[c.label] != nil)
		warned := (out.warning == nil && c.warns == "") || (out.warning != nil && c.warns != "" && strings.Contains(out.warning.Error(), c.warns))
		if got.Hostname != c.want || !labelled || !warned {
			t.Errorf("%q %s: warning %v, body %s; want the hostname %q, the label %q and the warning %q",
				c.name, c.body, out.warning, out.body, c.want, c.label, c.warns)
		}
	}
}
