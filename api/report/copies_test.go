package report

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func withCopies() Report {
	r := withServices()
	r.Copies = []Copy{
		{"blog/db", "3", "host3", CopyHome, []string{"blog"}, nil},
		{"shop/api", "1", "host1", CopyHome, []string{"weft"}, []string{"c1", "c2"}},
		{"shop/api", "2", "host2", CopyReplica, []string{"weft"}, []string{"c3"}},
		{"shop/api", "5", "host5", CopySuperseded, nil, []string{"c9"}},
		{"shop/api", "6", "host6\x1b", CopyHome, []string{"unrelated"}, []string{"c1"}},
	}
	return r
}

func TestRenderCopies(t *testing.T) {
	r := withCopies()
	r.Copies = r.Copies[:4]
	want := `SERVICE   HOST   ROLE        NETWORKS  CONTAINERS
blog/db   host3  home        blog      -
shop/api  host1  home        weft      c1,c2
shop/api  host2  replica     weft      c3
shop/api  host5  superseded  -         c9
` + "Homes of services with several copies: shop/api on host1; see `weft status homes`.\n" +
		"Superseded copies, which have no DNS name: shop/api on host5; see `weft status homes`.\n"
	if diff := cmp.Diff(want, RenderCopies(r)+DescribeCopies(r.Copies)); diff != "" {
		t.Error(diff)
	}

	if got := DescribeCopies(r.Copies[:1]); got != "" {
		t.Errorf("a lone database adds %q to the listings", got)
	}
	if r = withCopies(); strings.Contains(RenderCopies(r)+DescribeCopies(r.Copies), "\x1b") {
		t.Error("a nickname can control the terminal")
	}
}

func TestListingsHaveCopies(t *testing.T) {
	var got []string
	for _, w := range Workloads(withCopies()) {
		if w.Copy != "" {
			got = append(got, w.ID+" is "+w.Copy)
		}
	}
	for _, s := range Services(withCopies(), ServiceFilter{MainOnly: true}) {
		for _, c := range s.Copies {
			got = append(got, fmt.Sprintf("%s.%s on %s is %s", s.Name, s.Network, c.Nickname, c.Role))
		}
	}

	want := []string{
		"c3 is replica",
		"api.weft on host1 is home", "api.weft on host2 is replica", "api.weft on host5 is superseded",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
