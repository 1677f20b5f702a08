package mesh

import (
	"net/netip"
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
