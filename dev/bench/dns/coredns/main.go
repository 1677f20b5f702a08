// Command coredns is CoreDNS with only its hosts plugin, for `make bench-dns`. It is a separate module, so that
// weft does not depend on CoreDNS.
package main

import (
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/coremain"

	_ "github.com/coredns/coredns/plugin/hosts"
)

func main() {
	dnsserver.Directives = []string{"hosts"}
	coremain.Run()
}
