package mesh

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/peer"
)

// Datagrams travel in both directions. With discovery disabled, a host opens no datagram connection to a peer that
// is not one of its targets, but accepts connections from that peer.
func TestDatagrams(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		echo := func(o *Options) {
			o.Datagrams = func(_ peer.ID, d *Datagrams) {
				defer d.Close()
				if got, err := d.Receive(); err == nil {
					_ = d.Send(append([]byte("echo of "), got...))
				}
			}
		}
		a.found(echo)
		b.launch(echo, func(o *Options) { o.Discovery, o.Targets = false, []string{a.target()} })
		c.launch(echo, func(o *Options) { o.Targets = []string{a.target()} })
		w.within(30*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })

		for _, try := range []struct {
			from, to *box
			refusal  string
		}{{b, a, ""}, {c, b, ""}, {b, c, "discovery is disabled"}} {
			datagrams, err := try.from.mesh.OpenDatagrams(t.Context(), try.to.id.ID(), netip.AddrPortFrom(try.to.addr, DefaultPort))
			if try.refusal != "" {
				if err == nil || !strings.Contains(err.Error(), try.refusal) {
					t.Errorf("%v, want a refusal", err)
				}
				continue
			}
			if err != nil {
				t.Fatal(err)
			}

			if err := datagrams.Send([]byte("hello")); err != nil {
				t.Error(err)
			}
			if got, err := datagrams.Receive(); string(got) != "echo of hello" {
				t.Errorf("Receive = %q, %v; want \"echo of hello\"", got, err)
			}
			datagrams.Close()
		}
	})
}

// A batch arrives as its datagrams, even over a link that needs more than the write timeout for all of it.
func TestBatchOfDatagramsOverASlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		const size, batches = 1452, 8
		batch := make([]byte, 44*size+100)
		rand.NewChaCha8([32]byte{}).Read(batch)
		want := slices.Repeat(slices.Collect(slices.Chunk(batch, size)), batches)

		received := make(chan [][]byte, 1)
		a, b := w.box("host1"), w.box("host2")
		a.found(func(o *Options) {
			o.Datagrams = func(_ peer.ID, d *Datagrams) {
				defer d.Close()
				var got [][]byte
				for len(got) < len(want) {
					datagram, err := d.Receive()
					if err != nil {
						break
					}
					got = append(got, datagram)
				}
				received <- got
			}
		})
		b.launch(func(o *Options) { o.Targets = []string{a.target()} })
		w.within(30*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		datagrams, err := b.mesh.OpenDatagrams(t.Context(), a.id.ID(), netip.AddrPortFrom(a.addr, DefaultPort))
		if err != nil {
			t.Fatal(err)
		}
		defer datagrams.Close()

		b.host.SetUplink(2 * minSpeed)
		for i := range batches {
			if err := datagrams.SendBatch(batch, size); err != nil {
				t.Fatalf("batch %d: %v", i, err)
			}
		}
		if got := <-received; !slices.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("the %d datagrams that arrived differ from the %d that were sent", len(got), len(want))
		}
	})
}
