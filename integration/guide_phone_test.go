package integration

import (
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestGuidePhone follows the example of a full tunnel in docs/clients.md. wg-quick stands in for the phone's app.
//
//weft:stage quick-start any-docker
func TestGuidePhone(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "docker", "dig", "dnsmasq", "mount", "wg", "wg-quick")
	l := newRentedLab(t)
	l.serveNames(t)
	serveSource(t, l.rented)
	if err := l.rented.StartDocker(); err != nil {
		t.Fatal(err)
	}
	do(t, l.rented, "launch", "--dns-upstream", strangerAddr)

	// The phone takes the place of the home server, behind the NAT.
	phone := newDevice(t, l.home, l.rented)
	seenAs(t, phone, strangerAddr, homePublicAddr)
	seenAs(t, phone, rentedPublicAddr, homePublicAddr)

	example := section(t, "docs/clients.md", "Send all of a phone's traffic through a server")
	outputs := follow(t, guideHosts(t, "phone", l.rented), transcript(strings.ReplaceAll(example, " --qr", "")))
	phone.up(t, "phone", outputs[len(outputs)-1])

	seenAs(t, phone, strangerAddr, rentedPublicAddr)
	answers(t, phone, "^"+strangerAddr+"$", "dig", "+short", "mx.example.org")
	cannotConnect(t, phone, "the phone", rentedPublicAddr)
}
