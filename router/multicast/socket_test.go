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
		runtime.LockOSThread() // never unlocked: the thread ends with its network namespace
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			t.Log("not run:", err)
			return
		}
		for room, whole := range map[string]bool{"20480": true, "4096": false} {
			if err := os.WriteFile("/proc/sys/net/core/optmem_max", []byte(room), 0); err != nil {
				t.Log("not run:", err) // before Linux 6.8, all namespaces share the setting
				return
			}
			s, err := openPorts()
			if err != nil {
				t.Error(err)
				return
			}
			for first := range byte(2) { // the second filter briefly coexists with the first
				groups := make([]netip.Addr, maxFilter)
				for i := range groups {
					groups[i] = netip.AddrFrom4([4]byte{239, first, 0, byte(i)})
				}
				if err := s.filter(groups); (err == nil) != whole {
					t.Errorf("a filter for %d groups in %s bytes: %v", maxFilter, room, err)
				}
				if err := s.listen(groups); err != nil {
					t.Errorf("listen with a filter limit of %s bytes failed: %v", room, err)
				}
			}
			if err := s.file.Close(); err != nil {
				t.Error(err)
			}
		}
	}()
	<-ended
}
