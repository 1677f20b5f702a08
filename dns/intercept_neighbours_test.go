package dns

import (
	"slices"
	"testing"

	miekg "github.com/miekg/dns"
)

// The question and 30 addresses fill 512 bytes exactly, so an OPT record displaces the last address.
func TestCachedNeighbourReplyUsesAllSpace(t *testing.T) {
	cached := finding{isNeighbour: true, addrs: slices.Repeat([]string{"\xac\x11\x00\x02"}, 30)}

	for edns, want := range map[bool]int{false: 30, true: 29} {
		request := new(miekg.Msg).SetQuestion("fourteen-bytes.", miekg.TypeA)
		if edns {
			request.SetEdns0(miekg.MinMsgSize, false)
		}
		var q query
		if !q.fromMsg(request, true) {
			t.Fatal("the query is invalid")
		}

		var reply miekg.Msg
		if err := reply.Unpack(cached.writeReply(nil, &q)); err != nil {
			t.Fatal(err)
		}
		if len(reply.Answer) != want || reply.Truncated != edns {
			t.Errorf("EDNS %v: %d addresses, truncated %v; want %d, %v", edns, len(reply.Answer), reply.Truncated, want, edns)
		}
	}
}
