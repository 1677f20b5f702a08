// Package docker is weft's client for the Docker Engine API.
//
// A [Client] connects to one Docker daemon on this host. It inspects and lists containers, creates and removes
// networks, and reports events through [Client.Watch]. It caches no containers and knows nothing about the
// mesh. Package docker/plugin serves Docker's calls to weft, and package docker/proxy forwards users' calls to
// Docker.
//
// # Events
//
// Watch subscribes to events before it reports [Connected], so a List after that point and the events together
// miss nothing. Docker acknowledges a subscription shortly before it takes effect (moby, getEvents), so Watch
// also requests recent events from Docker's buffer of the last 256. Events may therefore be duplicated or older
// than a List. Treat one as a reason to inspect the container again, not as its current state.
//
// # Docker versions
//
// The client negotiates API version 1.40 (Docker 19.03) or later. Docker may be upgraded across a restart, and
// the client library negotiates only once and only downwards, so every lost connection creates a new library
// client. Calls return [ErrUnavailable] while Docker is unreachable, and Watch keeps retrying.
//
// # Socket activation
//
// After `systemctl stop docker`, a connection to docker.socket would start Docker again. The client therefore queries
// systemd before it connects, and treats a stopped Docker as unreachable.
//
// # Concurrency
//
// A Client is safe for concurrent use, and holds no mutex during a call. Watch blocks, runs its callback on the
// caller's goroutine, and stops the library's goroutine before it returns.
package docker
