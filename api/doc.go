// Package api implements the HTTP server and client of the router's API.
//
// The server has three listeners: a UNIX socket (mode 0660) with all routes, a loopback TCP address with the
// read-only routes, and an address for Prometheus metrics. The package is independent of what the routes do: the
// router supplies [Route] values, and the CLI calls them through [Client]. The file http-addr beside the socket
// names the loopback address for [Client.Read].
//
// The protocol is HTTP/1.1 with JSON request bodies of at most 1 MiB. Without Accept: application/json, a route
// may respond with text. Errors have a 4xx or 5xx status and the body {"error": "…", "hint": "…"}, and some
// also an [ErrorCode]. Fields and routes may be added but are never renamed. A request with an unknown field is
// rejected.
//
// Access to the UNIX socket grants full control. The loopback address answers root and Docker's users, or optionally
// any local user, so it serves no secrets. It validates the Host header to prevent DNS rebinding. A content security
// policy restricts the web UI to its own scripts.
//
// [Server.Run] waits for all of its goroutines before it returns. Handlers run concurrently, and their context
// is canceled when the client disconnects.
package api
