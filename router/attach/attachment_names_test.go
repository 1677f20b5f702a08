package attach

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"weft/api/workload"
	"weft/docker"
	"weft/ipam"
)

var twoAllocations = []ipam.Allocation{{Addr: pfx("10.32.0.1/12")}, {Addr: pfx("10.33.0.1/24")}}

// wantNameEverywhere checks that an attachment has one name on each of twoAllocations, or none if name is empty.
func wantNameEverywhere(t *testing.T, a *attachment, name string) {
	t.Helper()
	var want []attachedName
	for _, alloc := range twoAllocations {
		if name != "" {
			want = append(want, attachedName{FQDN: name + ".weft.local.", Addr: alloc.Addr.Addr()})
		}
	}
	if !slices.Equal(a.Names, want) {
		t.Errorf("the names are %v, want %v", a.Names, want)
	}
}

func TestAttachHeedsWithoutDNSLabel(t *testing.T) {
	labels := map[string]string{workload.LabelWithoutDNS: "true"}
	spec := dockerSpec(docker.Container{ID: dockerID("c1"), Name: "job", Labels: labels})
	a := buildAttachment(nil, spec, attachRequest{}, twoAllocations, spec.defaultName(domain), domain)
	wantNameEverywhere(t, a, "")

	a.applyRename(docker.Container{ID: a.Key, Name: "api", Labels: labels}, domain)
	wantNameEverywhere(t, a, "")
}

// A name that ends in a hyphen is valid for Docker, but is not a hostname.
func TestRenameToAndFromInvalidHostname(t *testing.T) {
	for _, tc := range []struct {
		name       string
		withoutDNS bool
		names      []string // the first is the name at the attach
		want       string
	}{
		{name: "the old name goes", names: []string{"api", "api-"}},
		{name: "the first valid name is registered", names: []string{"job-", "job"}, want: "job"},
		{name: "there and back", names: []string{"api", "api-", "web-", "web"}, want: "web"},
		{name: "without DNS", withoutDNS: true, names: []string{"job", "api"}},
		{name: "without DNS, from an invalid name", withoutDNS: true, names: []string{"job-", "api"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			spec := dockerSpec(docker.Container{ID: dockerID("c1"), Name: tc.names[0]})
			req := attachRequest{WithoutDNS: tc.withoutDNS}
			a := buildAttachment(nil, spec, req, twoAllocations, spec.defaultName(domain), domain)

			for _, name := range tc.names[1:] {
				// The router may restart before each rename.
				stored, err := json.Marshal(a)
				if err != nil {
					t.Fatal(err)
				}
				a = new(attachment)
				if err := json.Unmarshal(stored, a); err != nil {
					t.Fatal(err)
				}
				a.applyRename(docker.Container{ID: a.Key, Name: name}, domain)
			}
			wantNameEverywhere(t, a, tc.want)
		})
	}
}

func TestLateNameOfHostCoversAllItsNetworks(t *testing.T) {
	spec := Spec{Key: ownPrefix + "expose"}
	a := buildAttachment(nil, spec, attachRequest{}, twoAllocations, "", domain)

	spec.Name = "server"
	a = buildAttachment(a, spec, attachRequest{}, twoAllocations[:1], spec.defaultName(domain), domain)
	wantNameEverywhere(t, a, "server")
}

func TestRepeatedAliasesCountOnce(t *testing.T) {
	var shared []string
	for i := range maxAliases - 1 {
		shared = append(shared, fmt.Sprint("site", i))
	}
	a := &attachment{Key: dockerID("c1"), Default: "proxy.weft.local.", Networks: []endpoint{{Network: "a"}, {Network: "b"}}}
	ctr := docker.Container{
		ID:       a.Key,
		Name:     "proxy",
		Networks: []docker.Network{{ID: "a", Names: shared}, {ID: "b", Names: slices.Concat(shared, []string{"admin", "excess"})}},
	}

	got := a.networkAliases(ctr, domain)
	if !slices.Contains(got, "admin.weft.local.") {
		t.Errorf("the last alias within the limit is missing from %v", got)
	}
	if len(got) != maxAliases {
		t.Errorf("the container has %d aliases, want %d", len(got), maxAliases)
	}
}
