package netpol

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"weft/internal/dualstack"
)

// The reference evaluator follows Kubernetes' documentation literally, for one connection at a time.

type connection struct {
	from, to netip.Addr
	protocol string
	port     uint16
}

func selects(s *Selector, labels map[string]string) bool {
	for key, want := range s.MatchLabels {
		if got, ok := labels[key]; !ok || got != want {
			return false
		}
	}
	for _, e := range s.MatchExpressions {
		value, exists := labels[e.Key]
		in := exists && slices.Contains(e.Values, value)
		if !map[string]bool{"In": in, "NotIn": !in, "Exists": exists, "DoesNotExist": !exists}[e.Operator] {
			return false
		}
	}
	return true
}

func (in Input) podAt(a netip.Addr) *Pod {
	for _, p := range in.Pods {
		if p.Addr == a {
			return p
		}
	}
	return nil
}

func (in Input) isPeer(policy *Policy, peer Peer, a netip.Addr) bool {
	if b := peer.IPBlock; b != nil {
		contains := func(cidr string) bool { return netip.MustParsePrefix(cidr).Contains(a) }
		return contains(b.CIDR) && !slices.ContainsFunc(b.Except, contains)
	}

	pod := in.podAt(a)
	if pod == nil || (peer.PodSelector != nil && !selects(peer.PodSelector, pod.Labels)) {
		return false
	}
	if peer.NamespaceSelector == nil {
		return peer.PodSelector != nil && pod.Namespace == policy.Namespace
	}
	return slices.ContainsFunc(in.Namespaces, func(n *Namespace) bool {
		return n.Name == pod.Namespace && selects(peer.NamespaceSelector, n.Labels)
	})
}

func (in Input) isPort(p Port, conn connection) bool {
	if p.Protocol != conn.protocol && (p.Protocol != "" || conn.protocol != "TCP") {
		return false
	}
	switch port := p.Port.(type) {
	case string:
		target := in.podAt(conn.to)
		return target != nil && slices.Contains(target.Ports, NamedPort{port, conn.protocol, conn.port})
	case float64:
		return conn.port == uint16(port) || (conn.port > uint16(port) && conn.port <= p.EndPort)
	}
	return true
}

func (in Input) sideAllows(conn connection, direction string) bool {
	subject, other := in.podAt(conn.to), conn.from
	if direction == "Egress" {
		subject, other = in.podAt(conn.from), conn.to
	}

	isolated := false
	for _, p := range in.Policies {
		applies := subject != nil && p.Namespace == subject.Namespace && selects(&p.Spec.PodSelector, subject.Labels)
		if !applies || !slices.Contains(p.Spec.PolicyTypes, direction) {
			continue
		}
		isolated = true
		for _, r := range map[string][]Rule{"Ingress": p.Spec.Ingress, "Egress": p.Spec.Egress}[direction] {
			peers := slices.Concat(r.From, r.To)
			if (len(peers) == 0 || slices.ContainsFunc(peers, func(e Peer) bool { return in.isPeer(p, e, other) })) &&
				(len(r.Ports) == 0 || slices.ContainsFunc(r.Ports, func(e Port) bool { return in.isPort(e, conn) })) {
				return true
			}
		}
	}
	return !isolated
}

type generator struct{ *rand.Rand }

func pick[T any](g generator, from ...T) T { return from[g.IntN(len(from))] }

func some[T any](g generator, atMost int, one func() T) (out []T) {
	for range g.IntN(atMost + 1) {
		out = append(out, one())
	}
	return out
}

func (g generator) labels() map[string]string {
	labels := map[string]string{}
	for range g.IntN(3) {
		labels[pick(g, "k", "l")] = pick(g, "1", "2", "")
	}
	return labels
}

func (g generator) selector() *Selector {
	s := &Selector{MatchExpressions: some(g, 1, func() Requirement {
		return Requirement{pick(g, "k", "l"), pick(g, "In", "NotIn", "Exists", "DoesNotExist"),
			[]string{pick(g, "1", ""), "2"}}
	})}
	if g.IntN(3) == 0 {
		s.MatchLabels = g.labels()
	}
	return s
}

func (g generator) peer() Peer {
	cidr := func() string {
		return pick(g, "0.0.0.0/0", "::/0", "255.255.255.255/32", fmt.Sprintf("10.32.0.%d/%d", g.IntN(12), 28+g.IntN(5)),
			fmt.Sprintf("10.32.0.%d/%d", g.IntN(12), 30+g.IntN(3)))
	}
	return pick(g, Peer{}, Peer{PodSelector: g.selector()}, Peer{NamespaceSelector: g.selector()},
		Peer{PodSelector: g.selector(), NamespaceSelector: g.selector()}, Peer{IPBlock: &IPBlock{cidr(), some(g, 3, cidr)}})
}

func (g generator) port() Port {
	p := Port{Protocol: pick(g, "", "TCP", "UDP", "SCTP"), Port: pick[any](g, nil, 80.0, 81.0, "web", "dns")}
	if _, numeric := p.Port.(float64); numeric {
		p.EndPort = pick[uint16](g, 0, 81, 82)
	}
	return p
}

func (g generator) cluster() (in Input) {
	for _, name := range []string{"x", "y", "z"} {
		in.Namespaces = append(in.Namespaces, &Namespace{Meta{Name: name, Labels: g.labels()}})
	}

	for i := range 9 {
		in.Pods = append(in.Pods, &Pod{
			Namespace: pick(g, "x", "y", "z"), Name: fmt.Sprint("pod", i), Labels: g.labels(),
			Node: pick(g, "n1", "n2"),
			Addr: netip.AddrFrom4([4]byte{10, 32, 0, byte(i)}),
			Ports: some(g, 3, func() NamedPort {
				return NamedPort{pick(g, "web", "dns"), pick(g, "TCP", "UDP", "SCTP"), pick[uint16](g, 80, 81, 83)}
			}),
		})
	}

	for i := range g.IntN(7) {
		p := &Policy{Namespace: pick(g, "x", "y"), Name: fmt.Sprint("policy", i)}
		p.Spec.PodSelector = *g.selector()
		p.Spec.PolicyTypes = pick(g, []string{"Ingress"}, []string{"Egress"}, []string{"Ingress", "Egress"})
		p.Spec.Ingress = some(g, 2, func() Rule { return Rule{From: some(g, 3, g.peer), Ports: some(g, 2, g.port)} })
		p.Spec.Egress = some(g, 2, func() Rule { return Rule{To: some(g, 3, g.peer), Ports: some(g, 2, g.port)} })
		in.Policies = append(in.Policies, p)
	}
	return in
}

// on returns a node's view of a cluster.
func (in Input) on(node string) Input {
	in.Node, in.Local = node, map[string][]netip.Addr{}
	for _, p := range in.Pods {
		if p.Node == node {
			in.Local[p.Key()] = []netip.Addr{p.Addr}
		}
	}
	return in
}

func TestCompileAgreesWithReference(t *testing.T) {
	addrs := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	for i := range 11 { // the last two are not pods
		addrs = append(addrs, netip.AddrFrom4([4]byte{10, 32, 0, byte(i)}))
	}

	outcomes := map[bool]int{}
	for seed := range uint64(400) {
		g := generator{rand.New(rand.NewPCG(seed, 0))}
		in := g.cluster()
		one, _ := Compile(in.on("n1"))
		two, problems := Compile(in.on("n2"))
		if err1, err2 := one.Validate(), two.Validate(); err1 != nil || err2 != nil || problems != nil {
			t.Fatalf("seed %d: %v, %v, %v", seed, err1, err2, problems)
		}

		for range 400 {
			c := connection{pick(g, addrs...), pick(g, addrs...), pick(g, "TCP", "UDP", "SCTP"), uint16(79 + g.IntN(5))}
			want := c.from == c.to || (in.sideAllows(c, "Egress") && in.sideAllows(c, "Ingress"))
			proto := map[string]uint8{"TCP": 6, "UDP": 17, "SCTP": 132}[c.protocol]
			_, byOne := one.Denies(c.from, c.to, proto, c.port)
			_, byTwo := two.Denies(c.from, c.to, proto, c.port)
			outcomes[want]++
			if want != (!byOne && !byTwo) {
				text, _ := json.Marshal(in)
				t.Fatalf("seed %d: %v must be allowed: %t\n%s", seed, c, want, text)
			}
		}

		slices.Reverse(in.Pods)
		slices.Reverse(in.Policies)
		if again, _ := Compile(in.on("n1")); !reflect.DeepEqual(one, again) {
			t.Fatalf("seed %d: the result depends on the order of the input", seed)
		}
	}

	if outcomes[false] < outcomes[true]/10 {
		t.Errorf("the generator denies too little to test anything: %v", outcomes)
	}
}

func decode[T any](t *testing.T, texts ...string) (out []*T) {
	t.Helper()
	if err := json.Unmarshal([]byte("["+strings.Join(texts, ",")+"]"), &out); err != nil {
		t.Fatal(err)
	}
	return out
}

func TestDecodePod(t *testing.T) {
	const status = `"status":{"podIPs":[{"ip":"fd00::1"},{"ip":"10.32.0.1"}]`
	for text, want := range map[string]string{
		`{"metadata":{"uid":"u","creationTimestamp":null},` + status + `}}`:          "u 10.32.0.1 []",
		`{"metadata":{"uid":"u","annotations":{"kubernetes.io/config.mirror":"h"}}}`: "h invalid IP []",
		`{"spec":{"hostNetwork":true},` + status + `}}`:                              " invalid IP []",
		`{` + status + `,"phase":"Succeeded"}}`:                                      " invalid IP []",
		`{"spec":{"containers":[{"ports":[{"containerPort":1},{"name":"a","containerPort":2,"protocol":"UDP"}]}],
			"initContainers":[{"ports":[{"name":"b","containerPort":3}]},
			{"restartPolicy":"Always","ports":[{"name":"c","containerPort":4}]}]}}`: " invalid IP [{a UDP 2} {c  4}]",
	} {
		p := decode[Pod](t, text)[0]
		if got := fmt.Sprintf("%s %v %v", p.UID, p.Addr, p.Ports); got != want {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

// Whatever the node does not know for certain allows nothing.
func TestUncertaintyDenies(t *testing.T) {
	pod := func(namespace, name, node, addr string, year int) string {
		return fmt.Sprintf(`{"metadata":{"namespace":%q,"name":%q,"labels":{"app":%[2]q},
			"creationTimestamp":"%d-01-01T00:00:00Z"},"spec":{"nodeName":%q},"status":{"podIPs":[{"ip":%q}]}}`,
			namespace, name, year, node, addr)
	}
	at := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 32, 0, n}) }

	out, problems := Compile(Input{
		Node:       "n1",
		Namespaces: decode[Namespace](t, `{"metadata":{"name":"x"}}`),
		Pods: decode[Pod](t, pod("x", "db", "n1", "", 2020), pod("x", "web", "n2", "10.32.0.2", 2020),
			pod("x", "web", "dead", "10.32.0.3", 2020), pod("x", "evil", "n2", "10.32.0.3", 2021),
			pod("new", "web", "n2", "10.32.0.4", 2020), pod("x", "web", "dead", "10.32.0.5", 2020)),
		Policies: decode[Policy](t, `{"metadata":{"namespace":"x","name":"p"},"spec":{"policyTypes":["Ingress"],
			"podSelector":{"matchLabels":{"app":"db"}},"ingress":[{"from":[
				{"namespaceSelector":{},"podSelector":{"matchLabels":{"app":"web"}}},
				{"ipBlock":{"cidr":"10.32.0.0/24","except":["010.32.0.6/32"]}}]}]}}`),
		Local: map[string][]netip.Addr{"x/db": {at(1)}, "x/deleted": {at(5)}, "y/deleted": {at(7)}},
	})

	for _, tc := range []struct {
		what     string
		from, to byte
		denied   bool
	}{
		{"a pod without an address in its status is isolated", 9, 1, true},
		{"a selected peer", 2, 1, false},
		{"a reclaimed address belongs to the newer pod", 3, 1, true},
		{"a namespace that is not known yet", 4, 1, true},
		{"a local address belongs to the local pod", 5, 1, true},
		{"a malformed exception", 6, 1, true},
		{"a pod that the cluster does not list", 2, 5, true},
		{"the same without policies in its namespace", 2, 7, false},
	} {
		if _, denied := out.Denies(at(tc.from), at(tc.to), 6, 80); denied != tc.denied {
			t.Errorf("%s: denied is %t", tc.what, denied)
		}
	}
	if len(problems) != 1 || !strings.Contains(problems[0], `x/p: ipBlock: "010.32.0.6/32"`) {
		t.Errorf("the problems are %q", problems)
	}
}

// A tenant's Pod must not lend its labels to another pod by naming that pod's UID in the mirror annotation.
func TestMirrorCannotBorrowUID(t *testing.T) {
	pod := func(name, app, mirror string, year int) string {
		return fmt.Sprintf(`{"metadata":{"namespace":"x","name":%q,"uid":%[1]q,"labels":{"app":%q},
			"annotations":{"kubernetes.io/config.mirror":%q},"creationTimestamp":"%d-01-01T00:00:00Z"},
			"spec":{"nodeName":"n2"}}`, name, app, mirror, year)
	}
	in := Input{
		Node: "n1",
		Pods: decode[Pod](t, `{"metadata":{"namespace":"x","name":"db"},"spec":{"nodeName":"n1"}}`,
			pod("ordinary", "other", "", 2021), pod("borrower1", "web", "ordinary", 2020),
			pod("static", "other", "hash1", 2020), pod("borrower2", "web", "hash1", 2021),
			pod("honest", "web", "hash2", 2020), pod("borrower3", "other", "hash2", 2021)),
		Policies: decode[Policy](t, `{"metadata":{"namespace":"x","name":"p"},"spec":{"policyTypes":["Ingress"],
			"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"web"}}}]}]}}`),
		Local: map[string][]netip.Addr{"x/db": {netip.MustParseAddr("10.32.0.1")}},
	}

	out, _ := Compile(in)
	var uids []string
	for _, g := range out.Groups {
		uids = append(uids, g.Pods...)
	}
	if got := fmt.Sprint(uids); got != "[hash2]" {
		t.Errorf("the policy selects the UIDs %s, want [hash2]", got)
	}

	if !NewDependencies(in, out).Affects(in.Pods[3], nil) {
		t.Error("the deletion of a UID's owner causes no compilation")
	}
}

// The router finds a pod's address by its UID, so a group lists every selected pod that may have one in the mesh.
func TestGroupsListPodUIDs(t *testing.T) {
	pod := func(uid, app, spec, status string) string {
		return fmt.Sprintf(`{"metadata":{"namespace":"x","name":%q,"uid":%[1]q,"labels":{"app":%q}},
			"spec":{%s},"status":{%s}}`, uid, app, spec, status)
	}
	const here, there = `"nodeName":"n1"`, `"nodeName":"n2"`

	out, _ := Compile(Input{
		Node: "n1",
		Pods: decode[Pod](t,
			pod("db", "db", here, ""),
			pod("local", "web", here, ""),
			pod("running", "web", there, `"podIPs":[{"ip":"10.32.0.3"}]`),
			pod("in-its-hook", "web", there, ""),
			pod("unscheduled", "web", "", ""),
			pod("finished", "web", there, `"phase":"Succeeded","podIPs":[{"ip":"10.32.0.4"}]`),
			pod("host-network", "web", there+`,"hostNetwork":true`, `"podIPs":[{"ip":"192.0.2.1"}]`),
			pod("unselected", "other", there, `"podIPs":[{"ip":"10.32.0.5"}]`)),
		Policies: decode[Policy](t, `{"metadata":{"namespace":"x","name":"p"},"spec":{"policyTypes":["Ingress"],
			"podSelector":{"matchLabels":{"app":"db"}},
			"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"web"}}}]}]}}`),
		Local: map[string][]netip.Addr{
			"x/db":    {netip.MustParseAddr("10.32.0.1")},
			"x/local": {netip.MustParseAddr("10.32.0.2")},
		},
	})

	var got []string
	for _, g := range out.Groups {
		got = append(got, fmt.Sprint(g.Addrs, g.Pods))
	}
	if want := []string{"[10.32.0.2 10.32.0.3] [in-its-hook local running]"}; !slices.Equal(got, want) {
		t.Errorf("groups = %q, want %q", got, want)
	}
}

// Two namespaces with the same manifests have equal selectors, which select different pods.
func TestEqualPoliciesKeepNamespacesApart(t *testing.T) {
	for name, peers := range map[string]string{
		"a pod selector":              `{"podSelector":{}}`,
		"beside a namespace selector": `{"namespaceSelector":{"matchLabels":{"no":"such"}}},{"podSelector":{}}`,
	} {
		var in Input
		for _, namespace := range []string{"x", "y"} {
			in.Namespaces = append(in.Namespaces, &Namespace{Meta{Name: namespace}})
			for _, pod := range []string{"web", "db"} {
				addr := netip.AddrFrom4([4]byte{10, 32, 0, byte(len(in.Pods) + 1)})
				in.Pods = append(in.Pods, &Pod{Namespace: namespace, Name: pod, Node: "n1", Addr: addr})
			}
			in.Policies = append(in.Policies, decode[Policy](t, fmt.Sprintf(`{"metadata":{"namespace":%q,"name":"p"},
				"spec":{"policyTypes":["Ingress"],"ingress":[{"from":[%s]}]}}`, namespace, peers))...)
		}

		out, _ := Compile(in.on("n1"))
		for _, from := range in.Pods {
			for _, to := range in.Pods {
				if _, denied := out.Denies(from.Addr, to.Addr, 6, 80); denied != (from.Namespace != to.Namespace) {
					t.Errorf("%s: from %s to %s: denied is %t", name, from.Key(), to.Key(), denied)
				}
			}
		}
	}
}

func TestNamedPortKeepsTheFamilyOfItsBlock(t *testing.T) {
	ipv6 := dualstack.RangeOf(netip.MustParseAddr("fd00::"))
	client, server := netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
	for _, tc := range []struct {
		peers              string
		overIPv4, overIPv6 bool
	}{
		{`{"ipBlock":{"cidr":"0.0.0.0/0"}}`, true, false},
		{`{"ipBlock":{"cidr":"::/0"}}`, false, true},
		{`{"ipBlock":{"cidr":"0.0.0.0/0"}},{"ipBlock":{"cidr":"::/0"}}`, true, true},
		{`{"ipBlock":{"cidr":"192.0.2.0/24"}},{"ipBlock":{"cidr":"2001:db8::/32"}}`, false, false},
		{`{"ipBlock":{"cidr":"0.0.0.0/0"}},{"podSelector":{}}`, true, true},
	} {
		out, _ := Compile(Input{
			Node: "n1",
			Pods: decode[Pod](t, `{"metadata":{"namespace":"x","name":"client"},"spec":{"nodeName":"n1"}}`,
				`{"metadata":{"namespace":"x","name":"server"},"status":{"podIPs":[{"ip":"10.32.0.2"}]},
				"spec":{"nodeName":"n2","containers":[{"ports":[{"name":"web","containerPort":80}]}]}}`),
			Policies: decode[Policy](t, `{"metadata":{"namespace":"x","name":"p"},"spec":{"policyTypes":["Egress"],
				"egress":[{"to":[`+tc.peers+`],"ports":[{"port":"web"}]}]}}`),
			Local: map[string][]netip.Addr{"x/client": {client}},
		})

		overIPv4, _ := out.Decide(client, server, ipv6, 6, 80)
		overIPv6, _ := out.Decide(ipv6.Addr(client), ipv6.Addr(server), ipv6, 6, 80)
		if overIPv4.Denied == tc.overIPv4 || overIPv6.Denied == tc.overIPv6 {
			t.Errorf("%s: denied over IPv4: %t, over IPv6: %t", tc.peers, overIPv4.Denied, overIPv6.Denied)
		}
	}
}
