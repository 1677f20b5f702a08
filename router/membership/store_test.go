package membership

import "testing"

// Reading any state file gives either an error or a list.
func FuzzStateFile(f *testing.F) {
	f.Add([]byte(`["host1:6783","192.0.2.1:6783"]`))
	f.Fuzz(func(_ *testing.T, b []byte) { _, _ = loadList(map[string][]byte{keyTargets: b}, keyTargets) })
}
