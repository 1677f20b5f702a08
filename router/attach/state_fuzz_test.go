package attach

import (
	"net/netip"
	"testing"

	"weft/ipam"
	"weft/router/statefile/statedb"
)

// fixedBuckets is a state file that can only be read.
type fixedBuckets struct {
	statedb.Store
	buckets map[string]map[string][]byte
}

func (f fixedBuckets) Load(bucket string) (map[string][]byte, error) { return f.buckets[bucket], nil }

// Reading any state file gives either an error or a usable state.
func FuzzStateFile(f *testing.F) {
	f.Add([]byte(`{"Key":"c","Name":"web","NetNS":"/proc/1/ns/net","NSID":"4:4026531840","Addrs":["10.32.0.1/12"],"Claimed":["10.32.0.1"],"Names":[{"FQDN":"web.weft.local.","Addr":"10.32.0.1"}],"Default":"web.weft.local."}`))
	f.Add([]byte("172.17.0.1"))
	f.Add([]byte(`{"Key":"c","Addrs":["","fe80::1%eth0/64"],"Names":[{}]}`))

	f.Fuzz(func(t *testing.T, data []byte) {
		buckets := map[string]map[string][]byte{bucketAttach: {"c": data}, bucketRouter: {keyBridge: data}}
		db := fixedBuckets{buckets: buckets}
		if as, err := loadAttachments(db); err == nil {
			a := as["c"].clone()
			a.renameDefault("new.weft.local.")
			whole := netip.MustParsePrefix("10.32.0.0/12")
			ipam.NewAllocator(ipam.HostID{1}, whole, whole).Restore(a.allocations())
			a.running = true
			a.emitNames("weft.local", func(attachedName) {})
		}
		if a, err := loadBridge(db); err == nil && !a.IsValid() && len(data) > 0 {
			t.Errorf("loadBridge accepted %q as the invalid address %v", data, a)
		}
	})
}
