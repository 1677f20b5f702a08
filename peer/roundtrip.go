package peer

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// pingGap is the time between two pings to the same host.
	pingGap = 10 * time.Millisecond
	// minStragglerWait is the minimum time from the first ping until the remaining replies count as lost.
	minStragglerWait = 1200 * time.Millisecond
)

// Trips summarizes a host's replies to pings.
type Trips struct {
	Fastest  time.Duration
	Answered int
}

// RoundTrips measures the RTT through the tunnel by sending the given number of pings to each control address. It
// waits for all replies, or until ctx is done. Once every host has replied, the remaining replies are awaited for twice
// the longest RTT, or at least 1.2 s. It requires root.
func RoundTrips(ctx context.Context, from netip.Addr, pings int, to ...netip.Addr) (map[netip.Addr]Trips, error) {
	conn, err := net.ListenIP("ip6:ipv6-icmp", &net.IPAddr{IP: from.AsSlice()})
	if err != nil {
		return nil, fmt.Errorf("ping other hosts: %w", err)
	}
	defer conn.Close()
	if err := configurePingSocket(conn); err != nil {
		return nil, fmt.Errorf("ping other hosts: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()

	// Each request carries its send time as an offset from begun, and the reply echoes it.
	begun := time.Now()
	// The kernel fills in the checksum.
	request := make([]byte, smallPingSize-ip6Header)
	request[0] = icmp6Request
	nonce := request[icmp6Header:][:nonceLen-8]
	rand.Read(nonce)
	send := func() (sent int) {
		for _, a := range to {
			binary.BigEndian.PutUint64(request[icmp6Header+len(nonce):], uint64(time.Since(begun)))
			// A failed write means that there is no tunnel to the host.
			if _, err := conn.WriteToIP(request, &net.IPAddr{IP: a.AsSlice()}); err == nil {
				sent++
			}
		}
		return sent
	}

	hosts := send()
	missing := hosts * pings
	var sender sync.WaitGroup
	defer sender.Wait()
	defer cancel()
	sender.Go(func() {
		tick := time.NewTicker(pingGap)
		defer tick.Stop()
		for range pings - 1 {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				send()
			}
		}
	})

	out := map[netip.Addr]Trips{}
	var slowest time.Duration
	overdue := time.AfterFunc(math.MaxInt64, cancel)
	defer overdue.Stop()
	for reply := make([]byte, len(request)); missing > 0; {
		n, _, _, at, err := conn.ReadMsgIP(reply, make([]byte, unix.CmsgSpace(4)))
		if errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("ping other hosts: %w", err)
		}
		if n != len(reply) || !bytes.HasPrefix(reply[icmp6Header:], nonce) {
			continue
		}

		addr, _ := netip.AddrFromSlice(at.IP)
		trips, now := out[addr], time.Since(begun)
		took := now - time.Duration(binary.BigEndian.Uint64(reply[icmp6Header+len(nonce):]))
		// A surplus reply, or one with an impossible send time, is forged.
		if trips.Answered == pings || took <= 0 || took > now {
			continue
		}

		trips.Answered++
		if trips.Answered == 1 || took < trips.Fastest {
			trips.Fastest = took
		}
		out[addr] = trips
		missing--

		slowest = max(slowest, took)
		if len(out) >= hosts {
			overdue.Reset(max(minStragglerWait, time.Duration(pings)*pingGap+2*slowest) - now)
		}
	}
	return out, nil
}
