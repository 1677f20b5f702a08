package router

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"weft/dns"
	"weft/host"
)

// dnsArgsFile, in the run directory, caches the output of `weft dns-args` for users without API access and for when
// the router is stopped. A container that is created without these flags can never resolve mesh names.
const dnsArgsFile = "dns-args"

// dnsArgs returns the docker run flags that select the mesh's DNS server and search both the mesh domain and the
// host's domains. It returns "" if there is no server.
func dnsArgs(server netip.Addr, domain string, hostDomains []string) string {
	if !server.IsValid() {
		return ""
	}
	args := "--dns=" + server.String()
	for _, d := range append([]string{domain}, hostDomains...) {
		if arg := " --dns-search=" + strings.TrimSuffix(d, "."); !strings.Contains(args+" ", arg+" ") {
			args += arg
		}
	}
	return args + "\n"
}

// DNSArgsOffline returns the output of `weft dns-args` when the router is unavailable: what the last router cached,
// or the defaults if none has run since boot.
func DNSArgsOffline(runDir string) string {
	if b, err := os.ReadFile(filepath.Join(runDir, dnsArgsFile)); err == nil {
		return string(b)
	}
	return dnsArgs(host.BridgeAddr, DefaultDomain, dns.SearchDomains())
}
