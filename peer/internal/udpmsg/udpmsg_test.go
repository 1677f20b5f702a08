package udpmsg

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

func TestParseControl(t *testing.T) {
	for _, text := range []string{"192.0.2.7", "2001:db8::7"} {
		addr := netip.MustParseAddr(text)
		source := AppendSource(nil, addr)
		control := appendControl(source, unix.IPPROTO_UDP, unix.UDP_GRO, binary.NativeEndian.AppendUint32(nil, 1400))

		if to, size := ParseControl(control); !bytes.Equal(to, addr.AsSlice()) || size != 1400 {
			t.Errorf("%s: got the address %v and the size %d, want 1400", addr, to, size)
		}
		if to, size := ParseControl(control[:unix.SizeofCmsghdr+4]); to != nil || size != 0 {
			t.Errorf("%s: a truncated message has the address %v and the size %d", addr, to, size)
		}
	}
}
