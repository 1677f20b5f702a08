// Package foreign reads the firewalls of other programs: nftables, iptables-nft and iptables-legacy. It never changes
// them.
//
//   - drops.go and ports.go find chains that block mesh traffic or a UDP port.
//   - trace*.go follow a packet through jumps, to find the rules that drop or admit mesh traffic.
//   - advice.go writes the commands that open them, and reads their configuration files to make those last.
//   - stateful.go finds chains that may depend on conntrack, and masquerade.go rules that apply source NAT.
//   - docker.go finds out whether Docker applies NAT to IPv6.
//   - rule.go decodes an nftables rule, and legacy.go a table of iptables-legacy.
//   - iptables.go recognizes the rules that package host inserts into the chains of iptables-nft.
//
// Functions operate in the calling thread's network namespace, and keep no state.
package foreign
