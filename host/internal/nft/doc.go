// Package nft describes nftables tables as values, and writes them to the kernel. It knows nothing of host.Config:
// which rules exist is decided in package host.
//
//   - rule.go builds a [Rule] from matches and a verdict, and set.go a [Set].
//   - table.go compares a [Table] with the kernel's, and writes the difference in one transaction.
//   - socket.go opens the sockets, whose requests have a deadline. confirm.go decides a write whose replies were lost.
//   - writer.go and owner.go hold [Writer], which remembers what it has written and can lock other programs out.
//   - support.go finds or omits the parts of a table that a kernel rejects.
//   - twin.go derives the IPv6 rules and sets from those for IPv4.
//
// Functions operate in the calling thread's network namespace. The package starts no goroutine and takes no lock.
package nft
