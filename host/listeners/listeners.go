// Package listeners lists the sockets on which a workload accepts connections, for `weft doctor`. It has no state.
package listeners

import (
	"cmp"
	"io"
	"net/netip"
	"os"
	"slices"

	"weft/host/netns"
	"weft/internal/procnet"
)

// maxSocketTable limits how much of a socket table is read. The kernel lists listeners first.
const maxSocketTable = 1 << 20

// dockerResolver is the address of Docker's embedded DNS server in a container.
var dockerResolver = netip.MustParseAddr("127.0.0.11")

// TCP returns the listening TCP sockets of a network namespace, sorted by port. It omits Docker's DNS server.
func TCP(netNS string) (all []netip.AddrPort, err error) {
	err = netns.RunInside(netNS, func() error {
		for _, table := range []string{"tcp", "tcp6"} {
			// Only this thread is in the namespace, so /proc/self would show the host's sockets.
			f, err := os.Open("/proc/thread-self/net/" + table)
			// A kernel without IPv6 has no tcp6 table.
			if err != nil {
				continue
			}
			for _, s := range procnet.Listening(io.LimitReader(f, maxSocketTable)) {
				all = append(all, netip.AddrPortFrom(s.Local.Addr().Unmap(), s.Local.Port()))
			}
			f.Close()
		}
		return nil
	})

	all = slices.DeleteFunc(all, func(at netip.AddrPort) bool { return at.Addr() == dockerResolver })
	slices.SortFunc(all, func(a, b netip.AddrPort) int { return cmp.Or(cmp.Compare(a.Port(), b.Port()), a.Compare(b)) })
	return slices.Compact(all), err
}
