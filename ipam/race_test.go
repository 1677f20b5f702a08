//go:build race

package ipam

import "flag"

const (
	ballots    = 2     // see TestElectionExhaustively: three take minutes with the race detector
	churnSteps = 10000 // see TestFragmentationStaysBounded: there are no goroutines to watch
)

// Random tests run at full length without the race detector.
func init() { _ = flag.Set("rapid.checks", "30") }
