// Package forwarder carries the traffic of published and imported ports, and keeps the router's DNS sockets across a
// restart. It decides nothing: package expose opens the ports and their namespaces, and lists the backends.
//
// The package has both ends of one protocol. [Serve] is the process `weft forwarder`, and [Client] is the router's
// side, which starts that process and sends it the sockets. When its router exits, a forwarder retires: it admits no
// more clients, finishes its TCP connections, and answers later routers. Without [Options.Command], the forwarder runs
// inside the router, and ends with it.
//
// A retired forwarder may be of an earlier or a later release, so the messages that reach it never change: see
// docs/wire.md. The methods of Client are safe for concurrent use.
//
// The files are:
//
//   - client.go, link.go and retired.go: the router's side;
//   - process.go and warnings.go: the process;
//   - protocol.go: the messages;
//   - forwarder.go: the ports, whose traffic passes through tcp*.go and udp*.go;
//   - source.go: the addresses that servers see;
//   - dns.go: both sides of keeping the DNS sockets.
package forwarder
