package mesh

import "testing"

func TestHasName(t *testing.T) {
	const pool = "gke-production-default-pool-1a2b3c4d-"
	record := func(name string, features Features) Record {
		o := Options{Nickname: name, Features: features}
		_ = o.check() // the options that are missing do not matter here
		o.DeviceGeneration = func() uint64 { return 0 }
		return Record{Nickname: o.Nickname, Ext: o.extensions()}
	}
	long := record(pool+"x7k2", FeatureRelease017)
	cutFurther := long
	cutFurther.Nickname = pool[:20]

	for _, test := range []struct {
		what string
		host Record
		name string
		want bool
	}{
		{"its long hostname", long, pool + "x7k2", true},
		{"its nickname", long, pool[:32], true},
		{"another host of its pool", long, pool + "9qzt", false},
		{"a record that is full", cutFurther, pool + "x7k2", true},
		{"a hostname of exactly 32 bytes", record(pool[:32], FeatureRelease017), pool + "x7k2", false},
		{"a short hostname", record("host1", FeatureRelease017), "host1", true},
		{"a host of 0.16.0", Record{Nickname: pool[:32]}, pool + "x7k2", true},
	} {
		if got := test.host.HasName(test.name); got != test.want {
			t.Errorf("%s: HasName(%q) = %v, want %v", test.what, test.name, got, test.want)
		}
	}
}
