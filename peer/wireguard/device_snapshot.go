package wireguard

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"weft/peer"
)

// maxSnapshot limits a userspace device's description of itself, in bytes. A peer takes about 400.
const maxSnapshot = 64 << 20

// snapshot is a device's configuration and counters at one moment.
type snapshot struct {
	privateKey peer.Key
	listenPort int
	peers      []peerSnapshot // sorted by key
}

type peerSnapshot struct {
	peerState
	lastHandshake    time.Time
	rxBytes, txBytes int64
}

// peerStates returns the peers without their counters, for planSteps.
func (s *snapshot) peerStates() []peerState {
	out := make([]peerState, len(s.peers))
	for i, p := range s.peers {
		out[i] = p.peerState
	}
	return out
}

// sortPeers orders the peers and their allowed IPs.
func (s *snapshot) sortPeers() {
	for i := range s.peers {
		slices.SortFunc(s.peers[i].AllowedIPs, netip.Prefix.Compare)
	}
	slices.SortFunc(s.peers, func(a, b peerSnapshot) int { return bytes.Compare(a.PublicKey[:], b.PublicKey[:]) })
}

// snapshotOf converts what wgctrl has read.
func snapshotOf(d *wgtypes.Device) *snapshot {
	snap := &snapshot{
		privateKey: peer.Key(d.PrivateKey),
		listenPort: d.ListenPort,
		peers:      make([]peerSnapshot, len(d.Peers)),
	}
	for i, p := range d.Peers {
		c := PeerConfig{
			PublicKey:    peer.Key(p.PublicKey),
			PresharedKey: peer.Key(p.PresharedKey),
			Keepalive:    p.PersistentKeepaliveInterval.Truncate(time.Second),
			AllowedIPs:   toPrefixes(p.AllowedIPs),
		}
		if p.Endpoint != nil {
			c.Endpoint = unmapped(p.Endpoint.AddrPort())
		}
		snap.peers[i] = peerSnapshot{peerState{c}, p.LastHandshakeTime, p.ReceiveBytes, p.TransmitBytes}
	}

	snap.sortPeers()
	return snap
}

// readUserspace reads a userspace device through its control socket. The router does that every second, and with
// wgctrl's parser, which allocates for every line, it would be the largest cost of an idle host in a large mesh.
func (c *deviceControl) readUserspace() (*snapshot, error) {
	conn, err := net.Dial("unix", socketPath(c.name))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("get=1\n\n")); err != nil {
		return nil, err
	}

	buf := c.readBuffer[:0]
	// The buffer is cleared because it has held keys.
	defer func() { clear(buf); c.readBuffer = buf }()
	// The reply ends with an empty line. The buffer is kept between calls, so it rarely has to grow.
	for !bytes.HasSuffix(buf, []byte("\n\n")) {
		if len(buf) >= maxSnapshot {
			return nil, fmt.Errorf("its state exceeds %d bytes", maxSnapshot)
		}
		buf = slices.Grow(buf, 4096)
		n, err := conn.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		if err != nil {
			return nil, err
		}
	}

	return parseSnapshot(buf)
}

// parseSnapshot parses the response to a get operation (https://www.wireguard.com/xplatform/). It ignores unknown
// fields. Its errors name a field but never a value, which may be a key.
func parseSnapshot(b []byte) (*snapshot, error) {
	snap := &snapshot{peers: make([]peerSnapshot, 0, bytes.Count(b, []byte("public_key=")))}
	for line := range bytes.Lines(b) {
		name, value, ok := bytes.Cut(bytes.TrimSuffix(line, []byte("\n")), []byte("="))
		switch {
		// An empty line ends the reply.
		case !ok && len(name) == 0:
		case !ok:
			return nil, errors.New("its state has a line without a value")
		case string(name) == "errno" && string(value) != "0":
			// Implementations differ in the sign of the number.
			n, _ := strconv.Atoi(string(value))
			return nil, fmt.Errorf("it failed: %w", unix.Errno(max(n, -n)))
		default:
			if err := snap.setField(name, value); err != nil {
				return nil, fmt.Errorf("its state has an invalid %.32q", name)
			}
		}
	}

	snap.sortPeers()
	return snap, nil
}

// setField applies one line of a device's state. A public_key line begins a peer, to which the following lines belong.
func (s *snapshot) setField(name, value []byte) (err error) {
	switch string(name) {
	case "private_key":
		return decodeKey(&s.privateKey, value)
	case "listen_port":
		s.listenPort, err = strconv.Atoi(string(value))
		return err
	case "public_key":
		s.peers = append(s.peers, peerSnapshot{})
	}

	if len(s.peers) == 0 {
		return nil
	}
	return s.peers[len(s.peers)-1].setField(name, value)
}

// setField applies one line of a peer's state, and ignores unknown names.
func (p *peerSnapshot) setField(name, value []byte) (err error) {
	// A failure of parseNumber becomes the result of setField.
	parseNumber := func() (n int64) {
		n, err = strconv.ParseInt(string(value), 10, 64)
		return n
	}

	switch string(name) {
	case "public_key":
		err = decodeKey(&p.PublicKey, value)
	case "preshared_key":
		err = decodeKey(&p.PresharedKey, value)
	case "endpoint":
		p.Endpoint, err = netip.ParseAddrPort(string(value))
		p.Endpoint = unmapped(p.Endpoint)
	case "allowed_ip":
		var a netip.Prefix
		a, err = netip.ParsePrefix(string(value))
		p.AllowedIPs = append(p.AllowedIPs, a)
	case "persistent_keepalive_interval":
		p.Keepalive = time.Duration(parseNumber()) * time.Second
	case "rx_bytes":
		p.rxBytes = parseNumber()
	case "tx_bytes":
		p.txBytes = parseNumber()
	case "last_handshake_time_sec":
		// Zero means that there has been no handshake.
		if n := parseNumber(); n != 0 {
			p.lastHandshake = time.Unix(n, 0)
		}
	case "last_handshake_time_nsec": // follows the seconds
		n := parseNumber()
		if !p.lastHandshake.IsZero() {
			p.lastHandshake = p.lastHandshake.Add(time.Duration(n))
		}
	}
	return err
}

func decodeKey(k *peer.Key, text []byte) error {
	if len(text) != hex.EncodedLen(len(k)) {
		return hex.ErrLength
	}
	_, err := hex.Decode(k[:], text)
	return err
}
