package guards

import "slices"

// groups has a row for each guard. Name the cheapest test that fails because of what the guard lets through, and not
// one that compares text, such as TestRulesetText. Keep a guard that has another behind it, and test it by itself.
var groups = slices.Concat(tunnelGroups, firewallGroups, meshGroups, localGroups, invariantGroups, checkpointGroups,
	exitGroups)

const skip = "" // as row.with: the statement is skipped
