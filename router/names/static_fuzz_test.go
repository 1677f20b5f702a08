package names

import (
	"maps"
	"slices"
	"testing"

	"weft/router/names/healthcheck"
	"weft/router/statefile/statedb"
)

// oneValue is a state file that can only be read, and has one value in each bucket.
type oneValue struct {
	statedb.Store
	value []byte
}

func (o oneValue) Load(string) (map[string][]byte, error) {
	return map[string][]byte{"x": o.value}, nil
}

// Reading any state file gives either an error, or names that can be announced or are reported.
func FuzzStateFile(f *testing.F) {
	f.Add([]byte(`{"FQDN":"printer.weft.local.","Addr":"192.0.2.7"}`))
	f.Add([]byte(`{"FQDN":"www.weft.local.","Type":5,"Data":"web.weft.local."}`))
	f.Add([]byte(`{"FQDN":"db.weft.local.","Addr":"192.0.2.7","Check":"tcp:5432"}`))
	f.Fuzz(func(_ *testing.T, b []byte) {
		names, err := loadStatic(oneValue{value: b}, healthcheck.NewMonitor(nil))
		if err == nil {
			_, _ = nameDrafts(nil, slices.Collect(maps.Keys(names)))
		}
	})
}
