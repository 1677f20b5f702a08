// Package foreign reads the firewalls of other programs: nftables, iptables-nft and iptables-legacy. It never changes
// them.
//
//   - drops.go and ports.go find chains that block mesh traffic or a UDP port.
//   - trace*.go follow a packet through jumps, to find the rules that drop or admit mesh traffic.
//   - dockeruser.go finds the routes that a drop in DOCKER-USER closes, and firewalld.go a zone that closes an exit.
//   - advice.go writes the commands that open them, and reads their configuration files to make those last.
//   - stateful.go finds chains that may depend on conntrack, and masquerade.go rules that apply source NAT.
//   - docker.go finds out whether Docker applies NAT to IPv6, and kubeproxy.go the addresses of Kubernetes Services.
//   - read.go lists nftables rules, rule.go summarizes one, and legacy.go decodes a table of iptables-legacy.
//   - iptables.go recognizes the chains of iptables-nft, and ownrules.go the rules that package host inserts into them.
//
// A rule that cannot be decoded counts as unknown. So does a lookup in a named set of addresses, which is never read.
//
// Functions operate in the calling thread's network namespace, and keep no state.
package foreign
