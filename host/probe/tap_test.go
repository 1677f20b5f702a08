package probe

import (
	"net/netip"
	"testing"

	"weft/host/internal/nft"
)

func FuzzParseSegment(f *testing.F) {
	f.Add(Segment{netip.MustParseAddrPort("10.32.0.1:80"), netip.MustParseAddrPort("10.32.0.2:61000"), nft.FlagSYN}.Packet(1))
	f.Add([]byte{0x4f})
	f.Fuzz(func(t *testing.T, packet []byte) {
		if s, ok := parseSegment(packet); ok {
			if again, _ := parseSegment(s.Packet(0)); again != s {
				t.Errorf("%v is encoded as %v", s, again)
			}
		}
	})
}
