package multicast

import (
	"bytes"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/bpf"

	"weft/dev/testenv"
	"weft/internal/checksum"
	"weft/router/payload"
)

func raw(t testing.TB, s string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(s, " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// summed fills in the checksum of an IGMP message.
func summed(b []byte) []byte {
	b = slices.Clone(b)
	sum := ^checksum.Sum(b)
	b[2], b[3] = byte(sum>>8), byte(sum)
	return b
}

func TestParseIGMP(t *testing.T) {
	const g = "ef010203"
	yes, no := groupReport{addr("239.1.2.3"), true, false, false}, groupReport{addr("239.1.2.3"), false, false, false}
	old := groupReport{addr("239.1.2.3"), true, true, false}

	for _, tc := range []struct {
		what, message string
		want          []groupReport
	}{
		{"version 1", "12000000" + g, []groupReport{old}},
		{"version 2", "16000000" + g, []groupReport{old}},
		{"a leave", "17000000" + g, []groupReport{no}},
		{"a query", "11640000" + g, nil},
		{"version 3, all sources", "2200000000000001 04000000" + g, []groupReport{yes}},
		{"the answer to a query", "2200000000000001 02000000" + g, []groupReport{yes}},
		{"no source any more", "2200000000000001 03000000" + g, []groupReport{no}},
		{"one source", "2200000000000001 03000001" + g + "0a200001", []groupReport{yes}},
		{"one source more", "2200000000000001 05000001" + g + "0a200001", []groupReport{yes}},
		{"one source less", "2200000000000001 06000001" + g + "0a200001", []groupReport{{group: addr("239.1.2.3"), sourcesBlocked: true}}},
		{"auxiliary data", "2200000000000002 04010000" + g + "ffffffff 03000000" + g, []groupReport{yes, no}},
		{"more records than there are", "220000000000ffff 04000000" + g, []groupReport{yes}},
		{"more sources than there are", "2200000000000001 0400ffff" + g, nil},
		{"no group of multicast", "160000000a200001", nil},
		{"the group of all systems", "16000000e0000001", nil},
		{"cut off", "160000", nil},
	} {
		b := raw(t, tc.message)
		if len(b) >= 4 {
			b = summed(b)
		}
		if got := parseIGMP(b); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v, want %v", tc.what, got, tc.want)
		}
	}

	if got := parseIGMP(raw(t, "16000000"+g)); got != nil {
		t.Errorf("parseIGMP with a wrong checksum = %v, want nil", got)
	}
}

func TestQuery(t *testing.T) {
	p, ok := parsePacket(generalQuery(maxResponseTime))
	if !ok {
		t.Fatal("the query does not parse")
	}
	if got := checksum.Sum(p.raw[:24]); got != 0xffff {
		t.Errorf("the sum of the IP header = %v, want 0xffff", got)
	}
	if got := checksum.Sum(p.body); got != 0xffff {
		t.Errorf("the sum of the IGMP message = %v, want 0xffff", got)
	}
	if p.dst != allSystems {
		t.Errorf("destination = %v, want %v", p.dst, allSystems)
	}
	if len(p.body) != 12 {
		t.Fatalf("len(p.body) = %v, want 12", len(p.body))
	}
	if p.body[1] != 5 {
		t.Errorf("maximum response code = %v, want 5", p.body[1])
	}
}

func TestFillChecksum(t *testing.T) {
	// This is a datagram of odd length from 10.32.0.1 to 239.1.2.3, whose checksum was offloaded to its interface.
	const whole = "4500001f00004000 0111aaaa 0a200001 ef010203 1b581b58000b 1234 616263"
	for _, tc := range []struct {
		what, packet string
		same         bool
	}{
		{"UDP", whole, false},
		{"UDP without a checksum", strings.Replace(whole, "1234", "0000", 1), true},
		{"a fragment", strings.Replace(whole, "00004000", "00002000", 1), true},
		{"another protocol", strings.Replace(whole, "0111", "0167", 1), true},
	} {
		b := raw(t, tc.packet)
		p, ok := parsePacket(b)
		if !ok {
			t.Fatalf("%s: parsePacket rejected the packet", tc.what)
		}

		p.fillChecksum()
		if same := bytes.Equal(b, raw(t, tc.packet)); same != tc.same {
			t.Errorf("%s: unchanged = %v, want %v", tc.what, same, tc.same)
		}
		if !tc.same && checksum.Sum(b[12:20], []byte{0, 17, 0, 11}, p.body) != 0xffff {
			t.Errorf("%s: fillChecksum wrote an invalid UDP checksum", tc.what)
		}
	}
}

func TestFragments(t *testing.T) {
	whole := append(raw(t, "4500 0bcc 0007 4000 0111 0000 0a200001 ef010203"), bytes.Repeat([]byte("0123456789"), 300)...)
	binaryLen := len(whole)
	whole[2], whole[3] = byte(binaryLen>>8), byte(binaryLen)
	join := func(p packet, mtu int) (body []byte, pieces int) {
		for f := range p.fragments(mtu) {
			q, ok := parsePacket(f)
			if !ok {
				t.Fatalf("fragment %d: the header %x does not parse", pieces, f[:20])
			}
			if len(f) > mtu {
				t.Fatalf("fragment %d: %d bytes, want at most %d", pieces, len(f), mtu)
			}
			if pieces > 0 && checksum.Sum(f[:20]) != 0xffff {
				t.Fatalf("fragment %d: the header %x has a wrong checksum", pieces, f[:20])
			}
			if q.dst != p.dst {
				t.Fatalf("fragment %d: destination = %v, want %v", pieces, q.dst, p.dst)
			}
			if q.raw[5] != 7 {
				t.Fatalf("fragment %d: ID = %v, want 7", pieces, q.raw[5])
			}
			at := int(q.raw[6]&0x1f)<<8 | int(q.raw[7])
			if at*8 != len(body) || (q.raw[6]&0x20 != 0) != (at*8+len(q.body) < 3000) {
				t.Errorf("%d bytes at %d, flags %x", len(q.body), at*8, q.raw[6])
			}
			body = append(body, q.body...)
			pieces++
		}
		return body, pieces
	}
	p, ok := parsePacket(whole)
	if !ok {
		t.Fatal("parsePacket rejected the packet")
	}

	for mtu, want := range map[int]int{1420: 3, 1020: 3, 1019: 4, 3020: 1} {
		if body, n := join(p, mtu); n != want || !bytes.Equal(body, p.body) {
			t.Errorf("%d pieces of at most %d bytes, want %d", n, mtu, want)
		}
	}

	// A fragment from a host with a larger MTU is fragmented again.
	for f := range p.fragments(2020) {
		q, _ := parsePacket(f)
		last := byte(0)
		for g := range q.fragments(520) {
			last = g[6] & 0x20
		}
		if last != q.raw[6]&0x20 {
			t.Error("the last piece of a fragment does not say whether more come")
		}
	}
}

func TestFragmentsOfPacketsWithoutID(t *testing.T) {
	const packets = 20
	pkt, _ := parsePacket(append(raw(t, "4500 0540 0000 4000 0111 0000 0a200001 ef010203"), make([]byte, 1324)...))

	seen := map[string]bool{}
	for range packets {
		var ids []string
		for fragment := range pkt.fragments(1278) {
			ids = append(ids, string(fragment[4:6]))
		}
		if len(ids) != 2 || ids[0] != ids[1] {
			t.Fatalf("the fragments of one packet have the IDs %x, want the same ID twice", ids)
		}
		seen[ids[0]] = true
	}
	if len(seen) < packets/2 {
		t.Errorf("%d packets got %d different IDs, so their fragments can be confused", packets, len(seen))
	}
}

func TestFilter(t *testing.T) {
	const unicast, broadcast, multicast = 0, 1, 2
	const ip, arp = 0x800, 0x806
	many := make([]netip.Addr, maxFilterGroups+1)
	for i := range many {
		many[i] = netip.AddrFrom4([4]byte{239, 9, byte(i >> 8), byte(i)})
	}
	one := []netip.Addr{addr("239.1.2.3")}

	for _, tc := range []struct {
		what     string
		groups   []netip.Addr
		kind     uint32
		ether    uint32
		protocol byte
		to       string
		want     bool
	}{
		{"unicast", one, unicast, ip, 17, "239.1.2.3", false},
		{"a report", nil, multicast, ip, 2, "224.0.0.22", true},
		{"a group that nobody wants", one, multicast, ip, 17, "239.1.2.4", false},
		{"one that somebody wants", one, multicast, ip, 17, "239.1.2.3", true},
		{"all groups", []netip.Addr{payload.EveryGroup}, multicast, ip, 17, "239.1.2.4", true},
		{"unicast of all groups", []netip.Addr{payload.EveryGroup}, multicast, ip, 17, "10.32.0.1", false},
		{"many groups", many, multicast, ip, 17, "239.1.2.4", true},
		{"broadcast that nobody wants", one, broadcast, ip, 17, "10.47.255.255", false},
		{"broadcast", []netip.Addr{payload.Broadcast}, broadcast, ip, 17, "10.47.255.255", true},
		{"all systems", []netip.Addr{payload.Broadcast}, multicast, ip, 17, "224.0.0.1", true},
		{"ARP", []netip.Addr{payload.Broadcast}, broadcast, arp, 0, "10.47.255.255", false},
	} {
		code := filterFor(tc.groups)
		if _, err := bpf.Assemble(code); err != nil {
			t.Fatal(err)
		}

		// The values that only the kernel knows are replaced by constants.
		for i, instruction := range code {
			switch instruction {
			case bpf.LoadExtension{Num: bpf.ExtType}:
				code[i] = bpf.LoadConstant{Dst: bpf.RegA, Val: tc.kind}
			case bpf.LoadExtension{Num: bpf.ExtProto}:
				code[i] = bpf.LoadConstant{Dst: bpf.RegA, Val: tc.ether}
			}
		}
		vm, err := bpf.NewVM(code)
		if err != nil {
			t.Fatal(err)
		}

		b := make([]byte, 28)
		b[9] = tc.protocol
		copy(b[16:], addr(tc.to).AsSlice())
		if n, err := vm.Run(b); err != nil || (n > 0) != tc.want {
			t.Errorf("%s: the filter passes %d bytes, %v; want accepted = %v", tc.what, n, err, tc.want)
		}
	}
}

// Arbitrary packets from containers and other hosts are parsed safely.
func FuzzPacket(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add(generalQuery(maxResponseTime))
	fuzzer.Add(append(raw(f, "4600002800000000010200000a200001e000001694040000"), summed(raw(f, "220000000000000104000000ef010203"))...))
	fuzzer.Add(raw(f, "4500001f000040000111aaaa0a200001ef0102031b581b58000b1234616263"))

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		p, ok := parsePacket(b)
		if !ok {
			return
		}
		for _, r := range parseIGMP(p.body) {
			if !r.group.IsMulticast() {
				t.Errorf("%v is no group", r.group)
			}
		}
		p.fillChecksum()
		if again, ok := parsePacket(p.raw); !ok || again.src != p.src || again.dst != p.dst {
			t.Error("finish has changed the header")
		}
	})
}
