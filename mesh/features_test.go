package mesh

import (
	"sync/atomic"
	"testing"
	"time"

	"weft/mesh/wire"
)

func TestFeaturesKeepTheirFirstByte(t *testing.T) {
	for f, want := range map[Features]string{
		FeatureAccess:        "\x02",
		FeatureAccess | 1<<8: "\x02\x01",
		1 << 9:               "\x00\x02",
		1<<7 | 1<<63:         "\x80\x00\x00\x00\x00\x00\x00\x80",
	} {
		ext := featuresExtension(f)
		if string(ext.Value) != want {
			t.Errorf("features %#x are encoded as %x, want %x", f, ext.Value, want)
		}
		if got := (Record{Ext: []wire.TLV{ext}}).features(); got != f {
			t.Errorf("features %#x are decoded as %#x", f, got)
		}
	}

	later := wire.TLV{Type: extFeatures, Value: []byte{2, 0, 0, 0, 0, 0, 0, 0, 0xff}}
	if got := (Record{Ext: []wire.TLV{later}}).features(); got != FeatureAccess {
		t.Errorf("a later release's nine bytes are decoded as %#x, want %#x", got, FeatureAccess)
	}
}

func TestVaryingFeaturesAreAdvertised(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		var varying atomic.Uint32
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.launch(func(o *Options) {
			o.Targets, o.Features = []string{a.addr.String()}, FeatureAccess
			o.VaryingFeatures = func() Features { return Features(varying.Load()) }
		})
		w.within(20*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		for _, f := range []Features{FeatureIPv6, 0} {
			varying.Store(uint32(f))
			b.mesh.Refresh()
			w.within(20*time.Second, "the new features", func() bool {
				h, _ := a.mesh.State().Host(b.id.ID())
				return h.Record.features() == FeatureAccess|f
			})
		}
	})
}
