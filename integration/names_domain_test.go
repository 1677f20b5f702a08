package integration

import (
	"testing"
	"time"

	"weft/internal/netlab"
)

// The steps in docs/reference/dns.md move all kinds of names to a new domain, even for a user who reads them only
// after the warning of `weft set`.
func TestChangeOfDomain(t *testing.T) {
	netlab.Require(t, "root", "dig")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	do(t, h, "launch", "--no-port-mapping")

	addNames := func(domain string) {
		t.Helper()
		do(t, h, "dns-add", "192.0.2.9", "-h", "printer")
		for name, addr := range map[string]string{
			"printer": "192.0.2.9",
			"server":  do(t, h, "expose", "-h", "server", "net:10.32.8.0/24"),
			"pg":      do(t, h, "expose", "--import", "pg:5432"),
		} {
			resolves(t, h, 5*time.Second, name+"."+domain, addr)
		}
	}
	hide := func() {
		t.Helper()
		do(t, h, "hide", "--import", "pg")
		do(t, h, "hide")
	}
	addNames("weft.local")

	do(t, h, "dns-remove", "192.0.2.9", "-h", "printer")
	hide()
	do(t, h, "set", "--dns-domain", "mesh.test")
	addNames("mesh.test")

	do(t, h, "set", "--dns-domain", "late.test")
	hide()
	addNames("late.test")
}
