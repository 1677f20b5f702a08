package host

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

func (h *testHost) enforce(p *Policy) {
	h.t.Helper()
	if err := p.Validate(); err != nil {
		h.t.Fatal(err)
	}
	h.c.Policy = p
	h.apply()
	if !h.h.Enforces(p) {
		h.t.Fatal("Enforces is false after Apply")
	}
}

// isolating returns a policy with one pod, whose filter has the rules.
func isolating(pod string, egress bool, rules ...PolicyRule) *Policy {
	p := &Policy{
		Pods:    []PolicyPod{{Addr: netip.MustParseAddr(pod), Ingress: "f"}},
		Filters: map[string]PolicyFilter{"f": {Egress: egress, Rules: rules}},
		Groups:  map[string]PolicyGroup{"c": {Addrs: []netip.Addr{netip.MustParseAddr("10.32.2.2")}}},
	}
	if egress {
		p.Pods[0].Ingress, p.Pods[0].Egress = "", "f"
	}
	return p
}

func TestPolicyPaths(t *testing.T) {
	t.Parallel()
	l := newNodeLab(t)
	l.one.shBoth(serviceProxy)

	for _, bridged := range []string{"0", "1"} { // whether a connection to a Service on the same node is bridged
		l.one.shBoth("sysctl -w net.bridge.bridge-nf-call-iptables=" + bridged)
		l.one.enforce(isolating("10.32.1.2", false, PolicyRule{Peers: "c"}))
		checkNodePaths(t,
			nodePath{"an allowed peer", l.c, "10.32.1.2:80", "10.32.2.2"},
			nodePath{"a pod of the same node", l.b, "10.32.1.2:80", ""},
			nodePath{"the same through a Service", l.b, "10.96.0.1:80", ""},
			nodePath{"a NodePort", l.outside, "192.0.2.1:30081", ""},
			nodePath{"another node", l.two.space, "10.32.1.2:80", ""},
			nodePath{"a health probe", l.one.space, "10.32.1.2:80", BridgeAddr.String()},
			nodePath{"the pod to itself through a Service", l.a, "10.96.0.1:80", "10.32.1.1"},
			nodePath{"replies to the pod", l.a, "10.32.1.3:80", "10.32.1.2"})

		l.one.enforce(isolating("10.32.1.2", true, PolicyRule{Peers: "c"}))
		checkNodePaths(t,
			nodePath{"egress to an allowed peer through a Service", l.a, "10.96.0.3:80", "10.32.1.2"},
			nodePath{"egress through a Service on the same node", l.a, "10.96.0.2:80", ""},
			nodePath{"egress to the LAN", l.a, "192.0.2.9:80", ""},
			nodePath{"egress to the node", l.a, "192.0.2.1:80", "10.32.1.2"},
			nodePath{"replies from the pod", l.b, "10.32.1.2:80", "10.32.1.3"})
	}

	l.one.setChangesNoRule()
	var denials []Denial
	l.one.in(func() { denials, _, _ = l.one.h.Denied() })
	for _, target := range l.one.families("192.0.2.9") {
		if !slices.ContainsFunc(denials, func(d Denial) bool {
			return d.Policy && d.Target.String() == target && d.Proto == unix.IPPROTO_TCP && d.Port == 80
		}) {
			t.Errorf("the denials are %v", denials)
		}
	}

	l.one.c.Policy = nil
	l.one.apply()
	if tables := l.one.run("nft", "list", "tables"); strings.Contains(tables, "weft-policy") {
		t.Errorf("the table weft-policy remains without a policy: %s", tables)
	}
}

// The first packet of a connection, as a pod's raw socket sends and receives it. The kernel may lack SCTP sockets.
type opening struct {
	from, to int // pods
	proto    uint8
	port     uint16
}

func (o opening) packet(from, to netip.Addr, sourcePort uint16) []byte {
	b := make([]byte, map[uint8]int{unix.IPPROTO_TCP: 20, unix.IPPROTO_UDP: 8, unix.IPPROTO_SCTP: 32}[o.proto])
	binary.BigEndian.PutUint16(b, sourcePort)
	binary.BigEndian.PutUint16(b[2:], o.port)
	switch o.proto {
	case unix.IPPROTO_UDP:
		b[5] = 8
	case unix.IPPROTO_SCTP: // an INIT chunk (RFC 9260, section 3.3.2)
		copy(b[12:], []byte{1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1})
		binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	default:
		b[12], b[13] = 5<<4, nft.FlagSYN
		sum := uint32(unix.IPPROTO_TCP + len(b))
		for word := range slices.Chunk(slices.Concat(from.AsSlice(), to.AsSlice(), b), 2) {
			sum += uint32(binary.BigEndian.Uint16(word))
		}
		binary.BigEndian.PutUint16(b[16:], ^uint16(sum%0xffff))
	}
	return b
}

func randomPolicy(rng *rand.Rand, pods []netip.Addr) *Policy {
	policy := &Policy{
		Filters: map[string]PolicyFilter{},
		Groups: map[string]PolicyGroup{
			"addrs": {Addrs: slices.DeleteFunc(slices.Clone(pods), func(netip.Addr) bool { return rng.IntN(2) == 0 })},
			"ranges": {Ranges: [][2]netip.Addr{
				{netip.IPv4Unspecified(), pods[rng.IntN(2)].Prev()},
				{pods[1+rng.IntN(2)].Next(), netip.MustParseAddr("255.255.255.255")},
			}},
		},
	}

	filter := func(egress bool) string {
		if rng.IntN(3) == 0 {
			return ""
		}
		name := fmt.Sprint(len(policy.Filters))
		f := PolicyFilter{Egress: egress}
		for range rng.IntN(6) {
			first := uint16(80 + rng.IntN(2))
			f.Rules = append(f.Rules, PolicyRule{
				Peers:     []string{"", "addrs", "ranges"}[rng.IntN(3)],
				Proto:     []uint8{0, unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP}[rng.IntN(4)],
				FirstPort: first,
				LastPort:  first + uint16(rng.IntN(2)),
			})
		}
		policy.Filters[name] = f
		return name
	}

	for a := pods[0]; a.Compare(pods[len(pods)-1]) <= 0; a = a.Next() { // enough for several dispatch chains
		policy.Pods = append(policy.Pods, PolicyPod{a, filter(false), filter(true)})
	}
	return policy
}

// The kernel decides as Policy.Denies does, for every protocol, while one policy is changed into the next.
func TestPolicyPackets(t *testing.T) {
	t.Parallel()
	h := newWatchedHost(t)
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.apply()

	protos := []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP}
	var addrs []netip.Addr
	var sockets []map[uint8]*net.IPConn
	for i := range 3 {
		addrs = append(addrs, netip.AddrFrom4([4]byte{10, 32, 1, byte(2 + 20*i)}))
		sockets = append(sockets, map[uint8]*net.IPConn{})
		h.container(fmt.Sprint(i), addrs[i].String()+"/12").in(func() {
			for _, proto := range protos {
				c, err := net.ListenIP(fmt.Sprint("ip4:", proto), nil)
				sockets[i][proto] = c
				if err != nil {
					t.Error(err)
				}
				t.Cleanup(func() { c.Close() })
			}
		})
	}

	sourcePort := uint16(1024)
	outcomes := map[bool]int{}
	for seed := range uint64(15) {
		p := randomPolicy(rand.New(rand.NewPCG(seed, 0)), addrs)
		h.enforce(p)
		for n := range 3 * 2 * 3 * 4 {
			o := opening{n % 3, (n%3 + 1 + n/3%2) % 3, protos[n/6%3], uint16(79 + n/18)}
			_, denied := p.Denies(addrs[o.from], addrs[o.to], o.proto, o.port)
			outcomes[denied]++
			sourcePort++
			packet := o.packet(addrs[o.from], addrs[o.to], sourcePort)
			before := h.deniedByPolicy()
			if _, err := sockets[o.from][o.proto].WriteTo(packet, &net.IPAddr{IP: addrs[o.to].AsSlice()}); err != nil {
				t.Fatal(err)
			}
			if arrived := h.arrives(sockets[o.to][o.proto], packet, before); arrived == denied {
				t.Fatalf("seed %d: packet %+v arrived = %t, but Denies predicts the opposite:\n%s",
					seed, o, arrived, h.run("nft", "list table inet weft-policy"))
			}
		}
	}

	if min(outcomes[true], outcomes[false]) < 100 {
		t.Errorf("the outcomes are too one-sided: %v", outcomes)
	}
	h.setChangesNoRule()
}

// deniedByPolicy returns the number of unicast packets that the policy has dropped.
func (h *testHost) deniedByPolicy() (packets uint64) {
	h.in(func() {
		id := nft.Table{Family: nftables.TableFamilyINet, Suffix: policySuffix}.ID()
		rules, err := nft.NewConn().GetRules(id, &nftables.Chain{Table: id, Name: "unmatched"})
		if err != nil {
			h.t.Error(err)
			return
		}
		packets = rules[len(rules)-1].Exprs[0].(*expr.Counter).Packets
	})
	return packets
}

// arrives waits until a packet has either arrived or been dropped.
func (h *testHost) arrives(at *net.IPConn, packet []byte, droppedBefore uint64) bool {
	b := make([]byte, 100)
	for deadline := time.Now().Add(patience); h.deniedByPolicy() == droppedBefore; {
		at.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		if n, _, _ := at.ReadFrom(b); slices.Equal(b[:n], packet) {
			return true
		}
		if time.Now().After(deadline) {
			h.t.Fatal("a packet neither arrived nor was dropped")
		}
	}
	return false
}

func TestPolicyStopsBroadcast(t *testing.T) {
	l := newNodeLab(t)
	l.one.sh("sysctl -eqw net.bridge.bridge-nf-call-iptables=0") // or else table inet would stop it too
	listen := func(s *space) (c net.PacketConn) {
		var err error
		s.in(func() { c, err = net.ListenPacket("udp4", ":9") })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	sender, receiver := listen(l.a), listen(l.b)

	for _, to := range []string{"10.47.255.255:9", "224.0.0.1:9"} {
		send := func(wait time.Duration) error {
			if _, err := sender.WriteTo([]byte("hello"), net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to))); err != nil {
				t.Fatal(err)
			}
			receiver.SetDeadline(time.Now().Add(wait))
			_, _, err := receiver.ReadFrom(make([]byte, 10))
			return err
		}

		l.one.enforce(isolating("10.32.1.9", true))
		if send(patience) != nil {
			t.Errorf("%s is not delivered for a pod that is not isolated", to)
		}

		l.one.enforce(isolating("10.32.1.2", true))
		if send(moment) == nil {
			t.Errorf("%s bypasses the egress filter", to)
		}
	}
}

func TestPolicyValidate(t *testing.T) {
	a, b := netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
	for i, change := range []func(*Policy){
		func(p *Policy) { p.Pods[0].Ingress = "missing" },
		func(p *Policy) { p.Pods[0].Egress = "f" },
		func(p *Policy) { p.Pods = append(p.Pods, p.Pods[0]) },
		func(p *Policy) { delete(p.Groups, "c") },
		func(p *Policy) { p.Groups["a b"] = PolicyGroup{} },
		func(p *Policy) { p.Groups["c"] = PolicyGroup{Addrs: []netip.Addr{b, a}} },
		func(p *Policy) { p.Groups["c"] = PolicyGroup{Ranges: [][2]netip.Addr{{a, b}, {b, b}}} },
		func(p *Policy) { p.Filters["g"] = PolicyFilter{Rules: make([]PolicyRule, maxPolicyRules)} },
	} {
		p := isolating("10.32.1.2", false, PolicyRule{Peers: "c"})
		change(p)
		if p.Validate() == nil {
			t.Errorf("change %d was accepted", i)
		}
	}
}
