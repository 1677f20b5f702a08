package userspace

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func randomPayload(size int) []byte {
	payload := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(payload)
	return payload
}

// Headers overwrite payload, even that of several segments if those are short. IDs and sequence numbers wrap.
func TestSplitInPlace(t *testing.T) {
	for name, hdr := range map[string]virtioHeader{
		"TCP over IPv4": {gsoType: gsoTCP4, checksumStart: ipv4Header},
		"TCP over IPv6": {gsoType: gsoTCP6, checksumStart: ipv6Header},
		"UDP over IPv4": {gsoType: gsoUDP, checksumStart: ipv4Header},
		"UDP over IPv6": {gsoType: gsoUDP, checksumStart: ipv6Header},
	} {
		for _, size := range []int{1, 7, 52, 1367, 1368, 65000} {
			t.Run(fmt.Sprintf("%s in segments of %d", name, size), func(t *testing.T) {
				hdr.segmentSize = uint16(size)
				segment := func(index int, payload []byte) []byte {
					ip6, id := hdr.checksumStart == ipv6Header, uint16(index-3)
					if hdr.gsoType == gsoUDP {
						return udpPacket(ip6, id, payload)
					}
					return tcpPacket(ip6, id, uint32(index*size-9), tcpACK, payload)
				}

				payload := randomPayload(min(65000, 100*size))
				var got, want [][]byte
				for part := range slices.Chunk(payload, size) {
					want = append(want, segment(len(want), part))
				}

				if err := gsoSplit(hdr, segment(0, payload), func(s []byte) { got = append(got, bytes.Clone(s)) }); err != nil {
					t.Fatal(err)
				}
				if !slices.EqualFunc(got, want, bytes.Equal) {
					t.Errorf("got %d segments, which differ from the %d expected", len(got), len(want))
				}
			})
		}
	}
}

// Segments that wait for a handshake are intact, although later segments and packets overwrite their buffer.
func TestSegmentsAwaitAHandshake(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)

	const size = 1000
	payload := randomPayload(5*size + 1)
	var want [][]byte
	for part := range slices.Chunk(payload, size) {
		want = append(want, udpPacket(false, uint16(len(want)), part))
	}

	large := udpPacket(false, 0, payload)
	newSealer(&Device{protocol: a.protocol}, 0).sendPacket(w.now, virtioHeader{gsoType: gsoUDP, checksumStart: ipv4Header, segmentSize: size}, large)
	clear(large)
	w.pass(timerInterval)

	if !slices.EqualFunc(b.got, want, bytes.Equal) {
		t.Errorf("%d segments arrived, which differ from the %d that were sent", len(b.got), len(want))
	}
}
