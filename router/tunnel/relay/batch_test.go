package relay

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

// arrived is a connection whose datagrams have all arrived at once.
type arrived struct {
	Stream
	datagrams [][]byte
}

func (a *arrived) SendBatch([]byte, int) error { return nil }
func (a *arrived) Pending() bool               { return len(a.datagrams) > 0 }

func (a *arrived) Receive() (b []byte, err error) {
	if !a.Pending() {
		return nil, io.EOF
	}
	b, a.datagrams = a.datagrams[0], a.datagrams[1:]
	return b, nil
}

func TestBatchesFromTCPKeepTheirDatagrams(t *testing.T) {
	device, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer device.Close()
	r := New(Options{
		Device:  device.LocalAddr().(*net.UDPAddr).Port,
		Tunnels: fakeTunnels{},
		Log:     slog.New(slog.DiscardHandler),
	})
	defer r.closePaths()
	path, err := r.pathTo(time.Now(), peer.ID{1}, true)
	if err != nil {
		t.Fatal(err)
	}

	var sent [][]byte
	for i, size := range slices.Concat([]int{0, 96, 96, 48, 48, 96, 0, 32}, slices.Repeat([]int{1452}, 50), []int{32, 0}) {
		sent = append(sent, bytes.Repeat([]byte{byte(i)}, size))
	}
	r.receiveByTCP(path, &arrived{datagrams: sent})

	_ = device.SetReadDeadline(time.Now().Add(time.Minute))
	got := make([]byte, wireguard.MaxBatch)
	for i, want := range sent {
		if len(want) == 0 {
			continue
		}
		if n, err := device.Read(got); err != nil || !bytes.Equal(got[:n], want) {
			t.Fatalf("datagram %d: %d bytes, %v; want %d", i, n, err, len(want))
		}
	}
}
