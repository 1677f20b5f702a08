// Package wireguard manages a host's WireGuard device.
//
// It owns the device "weftwg" with its peers and allowed IPs. It also provides endpoint failover ([Path]), NAT
// traversal ([PathSearch]) and path MTU discovery ([PathMTU]). Only it and package userspace use wgctrl or
// wireguard-go.
//
// Keys belong to package peer; interfaces, addresses, routes and MTU changes to package host; the choice of allowed
// IPs to package router; and membership to package mesh.
//
// # The device
//
// The device is kernel WireGuard if available, and otherwise a userspace implementation in a separate process
// ([Serve], the hidden command "weft device"). Both are configured through wgctrl. The device outlives the router:
// [Open] adopts a running device and [Device.Close] leaves it running, so a router crash or upgrade loses no
// packets. The private key is passed only over the control socket, never in arguments, the environment or logs.
// Before it gets that key, the process gives up root: see confine.go.
//
// [Device.Set] takes the complete list of desired peers and applies the differences one peer at a time. Unchanged
// peers keep their sessions, and an allowed IP moves between peers atomically.
//
// # Concurrency
//
// Device is safe for concurrent use. Each wgctrl call runs in a goroutine with a timeout, so a hung device process
// causes an error; at most one such goroutine per Device remains until that process resumes or dies. Serve stops
// its goroutines before it returns, except one in wireguard-go's socket listener, which exits with the process.
package wireguard
