// Package router is the weft daemon. It wires the components together and reconciles the host with the state of the
// mesh.
//
// # Reconciliation
//
// Inputs only change state: gossip replaces the mesh snapshot, Docker and the operator change attachments, and the
// kernel reports changes to the host. Every input ends in Router.Poke. A single loop then reads the state, computes
// the desired state with a pure function (plan.Make), and applies it to the tunnels, the host, the containers'
// interfaces and the DNS server. Each such reconciliation, called a pass, is idempotent and may run at any time.
// One also runs every 30 s.
//
// # Components
//
// IPAM (router/space), containers (router/attach), DNS records (router/names) and tunnels (router/tunnel) each own
// their state, lock and goroutines. They do not import each other: wiring.go and wiring_*.go create them,
// inject their dependencies and register the peer RPCs. All other features are in router/internal.
//
// # Startup
//
// After a crash or an upgrade, the router adopts the existing WireGuard device. It changes nothing until it has
// loaded the previous state: all oplogs, the attachments, and which containers are running. Its first plan
// therefore equals the one that is already applied.
//
// # Goroutines and locks
//
// Router.Run starts every goroutine and returns when all have exited. applyMu serializes reconciliation. Each
// component locks its own state; where calls nest, the lock order is names, containers, address space, tunnels. No
// component holds its lock while it requests a reconciliation.
package router
