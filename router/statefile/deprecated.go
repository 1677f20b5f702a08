package statefile

// Unrecoverable tells the operator what only the state file holds.
//
// Deprecated: Use [NotOnPeers]. The --allow rules have a file of their own.
const Unrecoverable = "peers cannot restore this host's exposed addresses and published ports, routes, " +
	"WireGuard clients, static names, invitations or the --allow rules of attached workloads"
