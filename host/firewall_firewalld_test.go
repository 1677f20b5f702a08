package host

import (
	"errors"
	"strings"
	"testing"

	"weft/internal/hint"
)

// firewalldZone is how firewalld forwards if weft's interfaces are in a zone other than trusted.
const firewalldZone = `table inet firewalld {
	chain policies {}
	chain zone { oifname "weft*" accept; jump policies; reject; }
	chain filter_FORWARD {
		type filter hook forward priority 10
		ct state { established, related } accept
		ct status dnat accept
		iifname "weft*" goto zone
		reject
	}
}`

func TestFirewalldZoneClosesExit(t *testing.T) {
	t.Parallel()
	l := newGatewayLab(t, false)
	l.sh("ip route add default via 192.168.1.2")
	l.c.Routes.Exported = exitFor("10.32.0.0/12")
	l.apply()

	l.sh("nft '" + firewalldZone + "'")
	blocked, ok := errors.AsType[hint.Error](l.tryApply())
	if !ok || !strings.Contains(blocked.Hint(), "the exit node needs a policy") {
		t.Fatalf("got %v, want the advice to add a policy", blocked)
	}

	// A policy for one port is a deliberate filter.
	l.sh("nft add rule inet firewalld policies oifname eth1 tcp dport 25 accept")
	l.apply()
}
