package integration

import (
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestHintForFirewalldOnExit checks that an exit node reports firewalld's drops, and that its hint opens the exit.
//
//weft:stage hints
func TestHintForFirewalldOnExit(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "dbus-daemon", firewalldDir+"/usr/sbin/firewalld")
	l := newRentedLab(t)
	l.launch(t)
	customize(t, l.rented)
	do(t, l.rented, "expose", "--route", "0.0.0.0/0", "--network", "weft")
	do(t, l.home, "set", "--accept-exit=weft")
	client := attachWorkload(t, l.home, "client")
	seenAs(t, client, strangerAddr, rentedPublicAddr)

	// Open ports are not enough.
	startFirewalld(t, l.rented)
	on(t, l.rented, withFirewalld+quoted(t, section(t, "docs/firewall.md", "Ports to open"), "(?m)^(firewall-cmd .*)"))
	cannotConnect(t, client, "a container", strangerAddr)

	const problem = "dropped by firewalld"
	runHint(t, l.rented, withFirewalld+hintFor(t, l.rented, "weft doctor", problem, "firewall-cmd"))
	stopsReporting(t, l.rented, "weft doctor", problem)
	seenAs(t, client, strangerAddr, rentedPublicAddr)

	// The change is saved, and also works if firewalld masquerades too.
	for _, change := range []string{"--reload", "--add-masquerade"} {
		on(t, l.rented, withFirewalld+"firewall-cmd "+change)
		seenAs(t, client, strangerAddr, rentedPublicAddr)
	}

	// A zone other than trusted can admit the mesh, but forward nothing to the uplink's zone.
	on(t, l.rented, withFirewalld+`firewall-cmd --permanent --zone=internal --add-port=1-65535/{tcp,udp}
		firewall-cmd --permanent --zone=internal --change-interface={weft,weftwg}
		firewall-cmd --reload`)
	client.eventuallyPings(t, attachWorkload(t, l.rented, "neighbor").addr, 1)
	cannotConnect(t, client, "a container", strangerAddr)
	runHint(t, l.rented, withFirewalld+hintFor(t, l.rented, "weft doctor", problem, "firewall-cmd --get-active-zones"))

	// The advised policy may be as narrow as one port.
	on(t, l.rented, withFirewalld+`firewall-cmd --permanent --zone=public --add-interface=eth0
		firewall-cmd --permanent --new-policy=exit
		for change in ingress-zone=internal egress-zone=public port=80/tcp; do
			firewall-cmd --permanent --policy=exit --add-$change
		done
		firewall-cmd --reload`)
	stopsReporting(t, l.rented, "weft doctor", problem)
	seenAs(t, client, strangerAddr, rentedPublicAddr)
	if l.usedHomeUplink(t) {
		t.Error("the home server has sent packets outside the tunnel")
	}
}
