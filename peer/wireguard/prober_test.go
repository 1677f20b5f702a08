package wireguard

import (
	"net/netip"
	"testing"
	"time"

	"weft/peer"
)

// Probes travel between the devices' ports, alongside the device's own socket. No other packet is mistaken for a probe.
func TestProber(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	taken := b.listen(netip.AddrPortFrom(b.addr, 6783)) // as the device would
	open := func(h *testHost) (p *Prober) {
		h.must("open the prober", func() (err error) { p, err = OpenProber(6783); return err })
		t.Cleanup(func() { p.Close() })
		return p
	}

	type datagram struct {
		body string
		from netip.AddrPort
	}
	pa, pb := open(a), open(b)
	got := make(chan datagram, 10)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		pb.Receive(func(body []byte, from netip.AddrPort) { got <- datagram{string(body), from} })
	}()

	to := netip.AddrPortFrom(b.addr, 6783)
	other := a.listen(netip.AddrPortFrom(a.addr, 1111))
	for _, text := range []string{"\xffweftpb", "\x01\x00\x00\x00hello there", "\xffweftpb\x02hello"} {
		if _, err := other.WriteToUDPAddrPort([]byte(text), to); err != nil {
			t.Fatal(err)
		}
	}
	for _, wrong := range []uint16{6782, 53} {
		if err := pa.Send([]byte("elsewhere"), netip.AddrPortFrom(b.addr, wrong)); err != nil {
			t.Fatal(err)
		}
	}
	if err := pa.Send([]byte("hello"), to); err != nil {
		t.Fatal(err)
	}
	select {
	case d := <-got:
		if d != (datagram{"hello", netip.AddrPortFrom(a.addr, 6783)}) {
			t.Errorf("received %q from %v, want hello from port 6783 of %v", d.body, d.from, a.addr)
		}
	case <-time.After(30 * time.Second):
		t.Error("no probe arrived")
	}

	buf := make([]byte, 100)
	if n, _, err := taken.ReadFromUDPAddrPort(buf); n == 0 || err != nil {
		t.Errorf("the device's socket read %d bytes, %v; want a packet", n, err)
	}

	pb.Close()
	<-ended
}

func TestProbe(t *testing.T) {
	shared, a := peer.Key{1}, peer.Key{2}
	for name, p := range map[string]Probe{"request": {Nonce: 7}, "answer": {Answer: true, Nonce: 1 << 63}} {
		b := p.Append(nil, shared, a)

		t.Run(name+" has its key's tag", func(t *testing.T) {
			tag, ok := CutProbeTag(b)
			if !ok {
				t.Fatal("CutProbeTag found no tag")
			}
			if want := ProbeTag(shared, a); tag != want {
				t.Errorf("tag = %v, want %v", tag, want)
			}
			if tag == ProbeTag(shared, peer.Key{3}) {
				t.Errorf("another key has the same tag %x", tag)
			}
		})

		t.Run(name+" round trip", func(t *testing.T) {
			got, ok := ParseProbe(b, shared)
			if !ok {
				t.Fatal("ParseProbe refused the probe")
			}
			if got != p {
				t.Errorf("ParseProbe = %+v, want %+v", got, p)
			}
		})

		t.Run(name+" is authenticated", func(t *testing.T) {
			if _, ok := ParseProbe(b, peer.Key{4}); ok {
				t.Error("accepted a probe with the wrong key")
			}

			for i := range b {
				c := append([]byte(nil), b...)
				c[i] ^= 1
				if _, ok := ParseProbe(c, shared); ok {
					t.Errorf("accepted a probe with byte %d changed", i)
				}
			}
		})
	}
}

func FuzzParseProbe(f *testing.F) {
	f.Add(Probe{Nonce: 1}.Append(nil, peer.Key{1}, peer.Key{2}))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, ok := ParseProbe(b, peer.Key{1}); ok && string(p.Append(nil, peer.Key{1}, peer.Key{2})) != string(b) {
			t.Errorf("%x does not round-trip", b)
		}
	})
}
