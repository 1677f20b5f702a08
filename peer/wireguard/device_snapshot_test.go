package wireguard

import (
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/peer"
)

func hexKey(first string) string { return first + strings.Repeat("00", 31) }

var getResponse = "private_key=" + hexKey("aa") + "\nlisten_port=6783\nfwmark=7\n" +
	"public_key=" + hexKey("02") + "\npreshared_key=" + hexKey("bb") + "\nprotocol_version=1\n" +
	"endpoint=[::ffff:192.0.2.1]:6783\nlast_handshake_time_sec=100\nlast_handshake_time_nsec=5\n" +
	"tx_bytes=1\nrx_bytes=2\npersistent_keepalive_interval=25\nallowed_ip=fd00::1/128\nallowed_ip=10.32.0.0/24\n" +
	"public_key=" + hexKey("01") + "\nlast_handshake_time_sec=0\nlast_handshake_time_nsec=0\nerrno=0\n\n"

func TestParseSnapshot(t *testing.T) {
	want := &snapshot{
		privateKey: peer.Key{0xaa},
		listenPort: 6783,
		peers: []peerSnapshot{
			{peerState: peerState{PeerConfig{PublicKey: peer.Key{1}}}},
			{peerState{PeerConfig{
				PublicKey:    peer.Key{2},
				PresharedKey: peer.Key{0xbb},
				Endpoint:     netip.MustParseAddrPort("192.0.2.1:6783"),
				Keepalive:    25 * time.Second,
				AllowedIPs:   []netip.Prefix{netip.MustParsePrefix("10.32.0.0/24"), netip.MustParsePrefix("fd00::1/128")},
			}}, time.Unix(100, 5), 2, 1},
		},
	}
	if got, err := parseSnapshot([]byte(getResponse)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and the error %v, want %+v", got, err, want)
	}

	if _, err := parseSnapshot([]byte("errno=-71\n\n")); !errors.Is(err, unix.EPROTO) {
		t.Errorf("got the error %v, want the device's EPROTO", err)
	}

	for _, field := range []string{"private_key=", "listen_port=", "public_key=", "endpoint=", "allowed_ip=", "rx_bytes="} {
		_, err := parseSnapshot([]byte(strings.Replace(getResponse, field, field+"secret", 1)))
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("an invalid %s gives the error %v, want one without the value", field, err)
		}
	}
}

// The router's own parser reads a real device as wgctrl does.
func TestSnapshotAgreesWithWgctrl(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	dev := h.open()
	defer dev.Close()
	var want []PeerConfig
	// So many peers take more than one read.
	for i := range byte(200) {
		want = append(want, PeerConfig{
			PublicKey:    peer.Key{i, 1},
			PresharedKey: peer.Key{i, 2},
			Endpoint:     netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, i}), 6783),
			AllowedIPs:   []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, i}), 24)},
		})
	}

	h.must("compare", func() error {
		setErr := dev.Set(want)
		_, own, ownErr := dev.control.findUserspace()
		_, theirs, err := dev.control.findDevice()
		if err = errors.Join(setErr, ownErr, err); err == nil && (len(own.peers) != 200 || !reflect.DeepEqual(own, theirs)) {
			t.Errorf("got %+v, want %+v", own, theirs)
		}
		return err
	})
}

func FuzzParseSnapshot(f *testing.F) {
	f.Add([]byte(getResponse))
	f.Add([]byte("allowed_ip=10.0.0.0/8\nerrno=-9223372036854775808\n\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := parseSnapshot(b)
		if err != nil {
			return
		}
		states := s.peerStates()
		for _, p := range states {
			if _, found := findPeer(states, p.PublicKey); !found || !slices.IsSortedFunc(p.AllowedIPs, netip.Prefix.Compare) {
				t.Errorf("the peers or their allowed IPs are not sorted: %+v", states)
			}
		}
	})
}
