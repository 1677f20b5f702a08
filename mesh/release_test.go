package mesh

import (
	"strings"
	"testing"

	"weft/mesh/wire"
)

func TestRelease(t *testing.T) {
	rotates := wire.TLV{Type: extSecretProof}
	features := func(f Features) wire.TLV { return wire.TLV{Type: extFeatures, Value: []byte{byte(f)}} }
	announcing := func(release string) []wire.TLV {
		return (&Options{Release: release, Features: FeatureRoutes, Device: func() uint64 { return 0 }}).extensions()
	}
	for want, ext := range map[string][]wire.TLV{
		"0.1.0":                 nil,
		"0.2.0":                 {rotates},
		"0.3.0":                 {rotates, features(FeatureNetworks | FeatureAccess)},
		"0.4.0":                 {rotates, features(FeatureNetworks | FeatureAccess | FeatureRoutes)},
		"1.2.3":                 announcing("1.2.3"),
		strings.Repeat("v", 32): announcing(strings.Repeat("v", 300)),
		"-[2J-x":                {{Type: extRelease, Value: []byte("\x1b[2J\nx")}},
	} {
		if got := (Record{Ext: ext}).Release(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
