package statefile

// NotOnPeers tells the operator what only the state file holds.
//
// Deprecated: The list is incomplete, because a workload also loses the names that were added to it. The router's
// notices have the full list.
const NotOnPeers = "peers cannot restore this host's exposed addresses and published ports, routes, " +
	"WireGuard clients, static names or invitations"

// Unrecoverable tells the operator what only the state file holds.
//
// Deprecated: The --allow rules have a file of their own. The router's notices say what is lost.
const Unrecoverable = "peers cannot restore this host's exposed addresses and published ports, routes, " +
	"WireGuard clients, static names, invitations or the --allow rules of attached workloads"
