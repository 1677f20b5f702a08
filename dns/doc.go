// Package dns is the DNS server for containers. It serves the mesh's records from an in-memory table and
// forwards all other queries.
//
// # The table
//
// The caller builds the table. A [Table] is immutable: [Table.Edit] derives a new one at a cost independent
// of its size, and [Server.SetTable] swaps it in atomically. Lookups take no lock, and an answer never mixes
// two tables.
//
// The table serves A, AAAA, PTR, SRV, TXT, CNAME, SOA and NS records, including wildcards. NODATA and
// NXDOMAIN answers carry the SOA for negative caching (RFC 2308). A single-label name is also looked up in
// the mesh domain, and then resolves only to addresses that the client can reach. [Table.WithIPv6] derives
// the AAAA and PTR records of dual-stack containers from their A records.
//
// A container that is not in the default subnet gets only the records of its own networks (isolated.go), and a
// Compose project's names are reserved for it (project_own.go). [Table.partForClient] applies both to every answer.
//
// # Forwarding
//
// Other names are answered from a cache or by upstream servers, using random IDs and ports and falling back
// to TCP. If no server answers in time, the client gets a stale answer or SERVFAIL. The cache is flushed
// when the servers in resolv.conf change. The server does not recurse or validate DNSSEC. It rejects classes
// other than IN, zone transfers, opcodes other than QUERY, and clients that [Options].Allow does not accept.
//
// # Interception
//
// [Server.InterceptClient] serves one container in front of Docker's embedded resolver, on sockets in the
// container's network namespace (see [Interception]). Queries that the table does not answer go to Docker
// unchanged. Names on the container's other networks are cached for one second, and the external addresses of a
// container without such networks for up to 30 s (intercept_cache.go). Client limits apply to each container
// separately. A [ClientSource] adds Docker's rules for links, dotted aliases, NAME.NETWORK and internal networks.
//
// # Performance and concurrency
//
// The fast path ([query.parse], [Table.answer]) handles plain queries without allocating, in batches over
// UDP. All others go through miekg/dns. UDP replies are limited to 1,232 bytes (EDNS, RFC 6891). TCP queries
// are pipelined and answered out of order (RFC 7766); one client's connections take turns and share a limit
// on pending queries.
//
// [New] starts nothing, and [Server.Run] owns every goroutine. [Server.SetListen] binds immediately, before
// or during Run, under a mutex that queries never take.
package dns
