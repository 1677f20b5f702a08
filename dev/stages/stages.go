// Package stages lists the long stages of the test suite, finds the tests of each, and decides which stages a change
// needs. scripts/long-stages.sh has each stage's commands, and the command verify runs them.
package stages

import "slices"

// Lane says beside what a stage may run.
type Lane int

const (
	// RealTime stages run one after another, beside the virtual lane.
	RealTime Lane = iota
	// VirtualTime stages use one core and a simulated clock, so load cannot fail them.
	VirtualTime
	// Alone is for stages that check for silence or measure time, which can pass or fail wrongly under load.
	Alone
)

// Stage is a part of `make test-long`.
type Stage struct {
	Name      string
	Lane      Lane
	Markers   []string // the markers that select its tests, besides its name
	Packages  []string // for a stage that runs no binary: a change to these packages or their imports needs it
	UnitTests bool     // it runs tests outside the package integration, so a change to those can need it
	OnRequest bool     // it is a benchmark, and runs only if it is named
}

// All lists the stages in the order in which they start.
var All = []Stage{
	{Name: "mesh", Lane: VirtualTime, Packages: []string{"./mesh"}, UnitTests: true},
	{
		Name:      "ipam",
		Lane:      VirtualTime,
		Packages:  []string{"./ipam", "./router/addrspace", "./router/attach/endpoints", "./router/copies"},
		UnitTests: true,
	},
	{Name: "kernel-hosts", Lane: VirtualTime},
	{Name: "kernel-nat", Lane: VirtualTime},
	{Name: "kernel-access", Lane: VirtualTime},
	{Name: "kernel-features", Lane: VirtualTime},

	{Name: "guards", UnitTests: true},
	{Name: "hints", UnitTests: true},
	{Name: "failures"},
	{Name: "quick-start"},
	{Name: "variants", Markers: []string{"checkpoints"}},
	{Name: "docker-oldest", Markers: []string{"any-docker"}},
	{Name: "docker-releases", Markers: []string{"any-docker"}},
	{Name: "docker-load"},
	{Name: "orchestrators"},
	{Name: "arm"},
	{Name: "fuzz-long", UnitTests: true},
	{Name: "fresh-trixie", Markers: []string{"core"}, UnitTests: true},
	{Name: "fresh-bookworm"},
	{Name: "bench-smoke"},

	{Name: "firewall", Lane: Alone, Markers: []string{"core"}, UnitTests: true},
	{Name: "projects", Lane: Alone},

	{Name: "bench-mesh", Lane: Alone, OnRequest: true},
	{Name: "timing", Lane: Alone, OnRequest: true},
}

// CIMarkers are the markers that change where a test runs in CI. scripts/test.sh describes them.
var CIMarkers = []string{"core", "uncached", "other-nft", "vm", "long-simulations", "no-race"}

// Selects reports whether a marker puts a test into the stage.
func (s Stage) Selects(marker string) bool {
	return marker == s.Name || slices.Contains(s.Markers, marker)
}
