package mesh

import (
	"strings"
	"testing"

	"weft/mesh/wire"
)

func TestRelease(t *testing.T) {
	announcing := func(release string) []wire.TLV {
		return (&Options{Release: release, Features: FeatureRoutes, DeviceGeneration: func() uint64 { return 0 }}).extensions()
	}
	for want, ext := range map[string][]wire.TLV{
		"":                      nil,
		"1.2.3":                 announcing("1.2.3"),
		strings.Repeat("v", 32): announcing(strings.Repeat("v", 300)),
		"-[2J-x":                {{Type: extRelease, Value: []byte("\x1b[2J\nx")}},
	} {
		if got := (Record{Ext: ext}).Release(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
