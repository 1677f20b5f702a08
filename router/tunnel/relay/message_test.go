package relay

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"

	"weft/dev/testenv"
	"weft/peer"
)

func TestObservedEndpointEncoding(t *testing.T) {
	for _, text := range []string{"203.0.113.9:40000", "[2001:db8::1]:6783", "10.0.0.1:1"} {
		at := netip.MustParseAddrPort(text)
		if got, err := parseEndpoint(encodeEndpoint(at)); got != at || err != nil {
			t.Errorf("%v was decoded as %v, %v", at, got, err)
		}
	}

	for _, text := range []string{"127.0.0.1:5", "0.0.0.0:5", "224.0.0.1:5", "[fe80::1]:5", "203.0.113.9:0"} {
		if _, err := parseEndpoint(encodeEndpoint(netip.MustParseAddrPort(text))); err == nil {
			t.Errorf("accepted %s, which cannot be another host's address", text)
		}
	}
}

func FuzzParse(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add(message{kind: kindData, onward: true, id: peer.ID{1}, body: []byte("text")}.append(nil))
	fuzzer.Add(message{kind: kindEndpoint, id: peer.ID{1}, body: encodeEndpoint(netip.MustParseAddrPort("203.0.113.9:4"))}.append(nil))
	fuzzer.Add([]byte{1})

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		m, err := parseMessage(b)
		if err != nil {
			return
		}
		if again := m.append(nil); !bytes.Equal(again, b) {
			t.Errorf("%x does not round-trip: encoded as %x", b, again)
		}
		_, _ = parseEndpoint(m.body)
	})
}

// One system call may read many messages, possibly for several hosts.
func TestBatchIsSplitIntoMessages(t *testing.T) {
	data := func(id byte, body string) []byte {
		return message{kind: kindData, onward: true, id: peer.ID{id}, body: []byte(body)}.append(nil)
	}
	ping := message{kind: kindPing, onward: true, id: peer.ID{1}, body: []byte("...")}.append(nil)

	for _, want := range [][][]byte{
		{data(1, "one")},
		{slices.Concat(data(1, "one"), data(1, "two"), data(1, "3"))},
		{slices.Concat(data(1, "one"), data(1, "two")), data(2, "one"), slices.Concat(data(1, "one"), data(1, "2"))},
		{ping, ping, data(1, "one"), []byte("short")},
	} {
		if got := slices.Collect(splitBatch(slices.Concat(want...), headerSize+3)); !slices.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// The device may put a large and a small packet into one batch. If the large one is too large, as during MTU probing,
// the small one still arrives.
func TestOversizedPacketDoesNotDropItsBatch(t *testing.T) {
	const mtu = 1420
	for _, c := range []struct{ length, size, want, wantSize int }{
		{3000, 1000, 3000, 1000}, {2100, 1000, 2100, 1000}, {500, 500, 500, 500}, {maxFragmentedSize, maxFragmentedSize, maxFragmentedSize, maxFragmentedSize},
		{1500, 1500, 0, 0}, {3000, 1500, 0, 0}, {1600, 1500, 100, 100}, {3100, 1500, 100, 100}, {2980, 1500, 0, 0},
	} {
		got, size := trimToMTU(make([]byte, c.length), c.size, mtu)
		if len(got) != c.want || size != c.wantSize {
			t.Errorf("%d bytes in messages of %d: %d bytes in messages of %d, want %d and %d", c.length, c.size, len(got), size, c.want, c.wantSize)
		}
	}
}
