package multicast

import (
	"net/netip"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// Multicast keeps working with many groups when the kernel has little memory for socket filters: 20 KiB before Linux
// 6.8, or whatever an administrator has set.
func TestSmallSocketFilterLimit(t *testing.T) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		// The thread is never unlocked, so that it exits together with its network namespace.
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			t.Log("not run:", err)
			return
		}

		for room, whole := range map[string]bool{"20480": true, "4096": false} {
			// Before Linux 6.8, all namespaces share the setting.
			if err := os.WriteFile("/proc/sys/net/core/optmem_max", []byte(room), 0); err != nil {
				t.Log("not run:", err)
				return
			}
			socket, err := openBridgeSocket()
			if err != nil {
				t.Error(err)
				return
			}

			// The second filter briefly coexists with the first.
			for first := range byte(2) {
				groups := make([]netip.Addr, maxFilterGroups)
				for i := range groups {
					groups[i] = netip.AddrFrom4([4]byte{239, first, 0, byte(i)})
				}
				if err := socket.attachFilter(groups); (err == nil) != whole {
					t.Errorf("a filter for %d groups in %s bytes: %v", maxFilterGroups, room, err)
				}
				if err := socket.bindAndFilter(groups); err != nil {
					t.Errorf("listen with a filter limit of %s bytes failed: %v", room, err)
				}
			}

			if err := socket.file.Close(); err != nil {
				t.Error(err)
			}
		}
	}()
	<-ended
}
