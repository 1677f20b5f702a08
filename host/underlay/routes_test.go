package underlay

import (
	"net/netip"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/internal/ipnet"
)

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestUnwantedRoutesAreNotHeld(t *testing.T) {
	testenv.NeedRoot(t)
	// The thread is never unlocked, so that it exits with the test and takes its namespace along.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}

	const count = 4000
	addr := netip.MustParseAddr("198.18.0.0")
	for range count {
		addr = addr.Next()
		blackhole := netlink.Route{Dst: ipnet.From(netip.PrefixFrom(addr, 32)), Type: unix.RTN_BLACKHOLE}
		if err := netlink.RouteAdd(&blackhole); err != nil {
			t.Fatal(err)
		}
	}

	before := liveHeap()
	var seen, held int64
	_, err := listRoutes(netlink.FAMILY_V4, func(netlink.Route) bool {
		seen++
		if seen == count {
			held = liveHeap() - before
		}
		return false
	})
	if err != nil || seen != count {
		t.Fatalf("saw %d of %d routes: %v", seen, count, err)
	}
	if perRoute := held / count; perRoute > 100 {
		t.Errorf("the listing holds %d bytes for each unwanted route, want at most 100", perRoute)
	}
}
