// Package peer manages a host's identity.
//
// It owns the identity (an Ed25519 key and two X25519 keys in one file), the peer ID and control address derived
// from it, and the XEdDSA proof that a WireGuard key belongs to an identity. The WireGuard device belongs to package
// peer/wireguard.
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
package peer
