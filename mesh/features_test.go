package mesh

import (
	"sync/atomic"
	"testing"
	"time"
)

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
