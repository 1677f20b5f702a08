package networks

import (
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"weft/internal/prefixes"
	"weft/ipam"
)

var update = flag.Bool("update", false, "rewrite the output in testdata/partition.txt")

// TestStory runs testdata/partition.txt, which has the form of the stories of package ipam. With -update, it rewrites
// the output there. The hosts are A and B, and the commands are:
//
//	split, heal      the partition begins or ends
//	create A shop    the first container of the network shop asks A for an address
//	start A shop     that container runs
//	yield A          A's networks that must give up their subnets do so, and their containers ask again
//	show             print where each host refuses the other, and the conflicts that it reports
func TestStory(t *testing.T) {
	const path, indent = "testdata/partition.txt", "    "
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	m := newTestMesh(t, whole)
	a, b := m.join(), m.join()
	m.owned[b.id] = []netip.Prefix{pfx("10.47.254.0/24")}
	m.owned[a.id] = prefixes.Subtract(whole, m.owned[b.id])

	var got strings.Builder
	printf := func(format string, args ...any) { fmt.Fprintf(&got, indent+format+"\n", args...) }
	for line := range strings.Lines(string(want)) {
		if !strings.HasPrefix(line, indent) {
			got.WriteString(line)
		}
		if command, ok := strings.CutPrefix(line, "> "); ok {
			m.do(strings.Fields(command), printf)
		}
	}

	if *update {
		if err := os.WriteFile(path, []byte(got.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(string(want), got.String()); diff != "" {
		t.Errorf("the story has changed (-want +got):\n%s", diff)
	}
}

// do runs one command of the story.
func (m *testMesh) do(words []string, printf func(string, ...any)) {
	host := func() *testHost { return m.hosts[words[1][0]-'A'] }
	switch words[0] {
	case "split", "heal":
		m.partitioned = words[0] == "split"
	case "create":
		printf("%s assigns %v to %s", words[1], host().up(words[2]), words[2])
	case "start":
		h := host()
		subnet := Registry{h.id: h.docker}.subnetOf(words[2])
		container := address("web", netip.PrefixFrom(subnet.Addr().Next(), subnet.Bits()))
		container.OnDocker, container.Network, container.Active = true, words[2], true
		h.addresses = append(h.addresses, container)
	case "yield":
		h := host()
		yielding := h.Yielding(func() []ipam.Allocation { return nil })
		if len(yielding) == 0 {
			printf("%s keeps its subnets", words[1])
		}
		for _, n := range yielding {
			h.down(n.Name)
			printf("%s moves %s from %v to %v", words[1], n.Name, n.Subnet, h.up(n.Name))
		}
	case "show":
		for i, h := range m.hosts {
			printf("%c refuses %c in %v", 'A'+i, 'B'-i, h.Refused(m.hosts[1-i].id))
			for _, c := range h.Conflicts() {
				printf("  and reports: %s", c.Text)
			}
		}
	default:
		m.t.Fatalf("unknown command %q", words[0])
	}
	m.reconcile()
}
