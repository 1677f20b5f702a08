package stages

import "strings"

// These are lists of stages.
const (
	// anyProduct are the stages that every change to the product needs.
	anyProduct = "guards hints quick-start variants fuzz-long fresh-trixie "
	kernels    = "kernel-hosts kernel-nat kernel-access kernel-features "
	dockers    = "docker-oldest docker-releases docker-load "
	// wholeBinary is for the code that connects the features.
	wholeBinary = anyProduct + kernels +
		"docker-oldest docker-load failures orchestrators arm bench-smoke firewall projects"

	addresses  = anyProduct + "failures orchestrators docker-load projects"
	tunnels    = anyProduct + "failures arm kernel-hosts kernel-nat bench-smoke"
	containers = anyProduct + dockers + "failures orchestrators kernel-hosts kernel-access projects"
	names      = anyProduct + "failures orchestrators docker-oldest kernel-features bench-smoke projects"
	outside    = anyProduct + "failures docker-oldest kernel-features bench-smoke projects"
	access     = anyProduct + "failures orchestrators kernel-access firewall projects"
	platforms  = anyProduct + "orchestrators kernel-features"
	reports    = anyProduct + "failures docker-oldest"
	packages   = "hints quick-start variants orchestrators arm"
)

// areas lists the stages that a change needs, by the beginning of its path. The longest match applies, and a path
// without one needs every stage. The stages that have Packages are not listed here.
var areas = map[string]string{
	"api/":              wholeBinary,
	"cmd/weft/":         wholeBinary,
	"internal/abridge/": wholeBinary,
	"mesh/":             wholeBinary,
	"router/":           wholeBinary,
	"host/":             wholeBinary + " docker-releases",

	// These need more stages than the folders that contain them.
	"router/access/kubepolicy/":   wholeBinary,
	"router/addrspace/addrreuse/": wholeBinary,
	"router/expose/hostpath/":     wholeBinary,
	"router/names/dnsrewrite/":    wholeBinary,
	"router/names/healthcheck/":   wholeBinary,
	"router/names/port53/":        wholeBinary,

	"ipam/":             addresses,
	"router/addrspace/": addresses,
	"router/statefile/": addresses,

	"peer/":          tunnels,
	"router/tunnel/": tunnels,

	"docker/":          containers,
	"api/workload/":    containers,
	"router/attach/":   containers,
	"router/networks/": containers,

	"dns/":          names,
	"router/names/": names,

	"router/expose/":       outside,
	"router/subnetroutes/": outside,
	"router/wgclients/":    outside,
	"router/multicast/":    outside,

	"router/accessrule/":          access,
	"router/diagnostics/explain/": access,
	"router/access/":              access,

	"cmd/weft-kube/": platforms,
	"platform/":      platforms,

	"api/doctor/":                   reports,
	"router/diagnostics/outagelog/": reports,
	"router/webui/":                 reports,
	"api/report/":                   reports,

	".dockerignore":       packages,
	"Dockerfile":          packages,
	"packaging/":          packages,
	"scripts/image.sh":    packages,
	"scripts/install.sh":  packages,
	"scripts/licences.sh": packages,
	"scripts/package":     packages,

	"examples/":    wholeBinary,
	"integration/": wholeBinary + " docker-releases",

	"dev/bench/":       "bench-smoke",
	"scripts/bench.mk": "bench-smoke",
	"dev/guards/":      "guards",
	"dev/setfirewall/": "firewall",

	// CI checks these.
	".ci/":           "",
	".golangci.yml":  "",
	"dev/repocheck/": "",
	"dev/stages/":    "",
	"dev/verify/":    "",
}

// areaOf returns the names of the stages that a changed path needs, and whether it lies in any area.
func areaOf(path string) (stages []string, placed bool) {
	longest := ""
	for prefix := range areas {
		if strings.HasPrefix(path, prefix) && len(prefix) > len(longest) {
			longest = prefix
		}
	}
	return strings.Fields(areas[longest]), longest != ""
}
