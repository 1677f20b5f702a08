package host

import (
	"bytes"
	"os"

	"weft/host/netns"
)

// IPv6Disabled reports whether net.ipv6.conf.all.disable_ipv6 is set in a container's network namespace. Docker
// before 26 sets it itself in containers to which it has given no IPv6 address.
func IPv6Disabled(netNS string) (disabled bool, err error) {
	err = netns.RunInside(netNS, func() error {
		value, err := os.ReadFile(ipv6Conf + "all/disable_ipv6")
		disabled = err == nil && !bytes.HasPrefix(value, []byte("0"))
		return err
	})
	return disabled, err
}
