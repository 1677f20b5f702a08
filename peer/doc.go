// Package peer manages a host's identity and its WireGuard device.
//
// It owns the identity (an Ed25519 key and two X25519 keys in one file), the peer ID and control address derived
// from it, the XEdDSA proof that a WireGuard key belongs to an identity, and the device "weftwg" with its peers
// and allowed IPs. It also provides endpoint failover ([Path]), NAT traversal ([Search]) and path MTU discovery
// ([PathMTU]). No other package uses wgctrl or wireguard-go.
//
// Interfaces, addresses, routes and MTU changes belong to package host, the choice of allowed IPs to package
// router, and membership to package mesh.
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
// # The identity file
//
// DIR/identity is a text file with mode 0600 and one field per line:
//
//	weft-identity 1
//	ed25519 BASE64     the seed; the peer ID is base32 of 80 bits of SHA-256(public key)
//	wireguard BASE64   X25519 private key of the device
//	join BASE64        X25519 private key of the join handshake
//	check HEX          first 8 bytes of SHA-256 over the lines above
//
// Future formats will increment the version in the first line; this one will remain readable.
//
// # Concurrency
//
// Device is safe for concurrent use. Each wgctrl call runs in a goroutine with a timeout, so a hung device process
// causes an error; at most one such goroutine per Device remains until that process resumes or dies. Serve stops
// its goroutines before it returns, except one in wireguard-go's socket listener, which exits with the process.
package peer
