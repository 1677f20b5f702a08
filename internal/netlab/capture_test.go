package netlab

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestCaptureClassifies(t *testing.T) {
	lab := newLab(t)
	a, b := newHost(t, lab, "a"), newHost(t, lab, "b")
	marker, absent := []byte("in-the-clear-0123456789"), []byte("never-sent-0123456789")
	file := filepath.Join(lab.Dir(), "a.pcap")
	capture, err := a.Capture(CaptureOptions{Markers: [][]byte{marker, absent}, File: file})
	if err != nil {
		t.Fatal(err)
	}

	if !pings(a, b, 5) {
		t.Fatal("a cannot ping b")
	}
	send := func(port int, payload string) {
		t.Helper()
		err := a.Do(func() error {
			conn, err := net.Dial("udp", fmt.Sprintf("%v:%d", b.Addr(), port))
			if err != nil {
				return err
			}
			defer conn.Close()
			_, err = conn.Write([]byte(payload))
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	send(6783, "\x01\x00\x00\x00"+strings.Repeat("x", 144)) // WireGuard
	send(6783, "\x04\x00\x00\x00"+strings.Repeat("x", 60))  // WireGuard
	send(6783, "something else with "+string(marker))       // Other
	send(53, "a question")                                  // Other; each is answered by an ICMP error
	if _, _, err := a.Run("busybox", "nc", "-w", "1", b.Addr().String(), "6783"); err == nil {
		t.Error("somebody listens on port 6783")
	}

	sum := capture.Stop()
	t.Logf("%+v", sum)
	if sum.Frames[WireGuard] != 2 {
		t.Errorf("WireGuard frames = %v, want 2", sum.Frames[WireGuard])
	}
	if sum.Frames[Join] != 2 {
		t.Errorf("join frames = %v, want 2", sum.Frames[Join])
	}
	if sum.Frames[Other] != 2 {
		t.Errorf("other frames = %v, want 2", sum.Frames[Other])
	}
	if sum.Frames[ARP] < 2 {
		t.Errorf("ARP frames = %d, want at least 2", sum.Frames[ARP])
	}
	if sum.Frames[ICMP] < 2 {
		t.Errorf("ICMP frames = %d, want at least 2", sum.Frames[ICMP])
	}
	if sum.Frames[ICMPv6] != 0 {
		t.Errorf("ICMPv6 frames = %v, want 0", sum.Frames[ICMPv6])
	}
	if len(sum.Other) != 2 || !strings.Contains(sum.Other[0], "> 192.168.48.12:6783") || !strings.Contains(sum.Other[1], "> 192.168.48.12:53") {
		t.Errorf("other frames = %q, want one to port 6783 and one to port 53", sum.Other)
	}
	if sum.Lost != 0 || sum.Err != nil {
		t.Errorf("lost %d frames, error %v", sum.Lost, sum.Err)
	}

	if found, err := capture.Contains(marker); !found || err != nil {
		t.Errorf("Contains(marker) = %v, %v; want true", found, err)
	}
	if found, err := capture.Contains(absent); found || err != nil {
		t.Errorf("absent marker found: %v, %v", found, err)
	}
	if _, err := capture.Contains([]byte("unknown")); err == nil {
		t.Error("an unknown marker was looked up")
	}

	if diff := cmp.Diff(sum, capture.Stop()); diff != "" {
		t.Errorf("a second stop differs: %s", diff)
	}

	pcap, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var frames int
	for rest := pcap[24:]; len(rest) >= 16; frames++ {
		rest = rest[16+binary.LittleEndian.Uint32(rest[8:]):]
	}
	total := 0
	for _, n := range sum.Frames {
		total += n
	}
	if frames != total || !bytes.Contains(pcap, marker) {
		t.Errorf("the file holds %d frames of %d", frames, total)
	}
}

// TestCaptureKeepsUp transfers as much data as the integration tests do, and the capture must not lose a frame.
func TestCaptureKeepsUp(t *testing.T) {
	lab := newLab(t)
	a, b := newHost(t, lab, "a"), newHost(t, lab, "b")
	marker := []byte("marker-at-the-very-end")
	capture, err := a.Capture(CaptureOptions{Markers: [][]byte{marker}})
	if err != nil {
		t.Fatal(err)
	}

	const size = 100 << 20
	start := time.Now()
	// TCP may end a frame in the middle of a marker, and the capture searches each frame alone.
	transfer(t, a, b, size, bytes.Repeat(marker, 4))
	sum := capture.Stop()
	t.Logf("%d bytes of frames in %v", sum.Bytes, time.Since(start))
	if sum.Lost != 0 || sum.Bytes < size {
		t.Errorf("%d frames lost, %d bytes seen", sum.Lost, sum.Bytes)
	}
	if found, err := capture.Contains(marker); !found || err != nil {
		t.Errorf("Contains(marker) = %v, %v; want true", found, err)
	}
}

// transfer sends size zero bytes and a terminator over TCP from a to b.
func transfer(t *testing.T, a, b *Host, size int, end []byte) {
	t.Helper()
	addr := netip.AddrPortFrom(b.Addr(), 8000).String()
	var in net.Listener
	err := b.Do(func() (err error) { in, err = net.Listen("tcp", addr); return err })
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()

	got := make(chan int64, 1)
	go func() {
		var n int64
		defer func() { got <- n }()
		conn, err := in.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		n, _ = io.Copy(io.Discard, conn)
	}()

	err = a.Do(func() error {
		conn, err := net.DialTimeout("tcp", addr, 5*time.Second)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := conn.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
			return err
		}
		_, err = io.Copy(conn, io.MultiReader(bytes.NewReader(make([]byte, size)), bytes.NewReader(end)))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if n := <-got; n != int64(size+len(end)) {
		t.Errorf("%d bytes arrived of %d", n, size+len(end))
	}
}
