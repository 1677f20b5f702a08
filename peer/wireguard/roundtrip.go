package wireguard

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

// PingResult summarizes a host's replies to pings.
type PingResult struct {
	Fastest  time.Duration
	Answered int
}

// Ping measures the RTT through the tunnel by sending the given number of pings to each control address, in rounds. It
// requires root.
//
// It returns when all replies have arrived, or ctx is done. Once every host has replied at least once, it also stops
// waiting for lost replies. That happens twice the longest RTT after the last round, but at least 1.2 s after the
// start.
func Ping(ctx context.Context, from netip.Addr, pings int, to ...netip.Addr) (map[netip.Addr]PingResult, error) {
	conn, err := net.ListenIP("ip6:ipv6-icmp", &net.IPAddr{IP: from.AsSlice()})
	if err != nil {
		return nil, fmt.Errorf("ping other hosts: %w", err)
	}
	defer conn.Close()
	if err := configurePingSocket(conn); err != nil {
		return nil, fmt.Errorf("ping other hosts: %w", err)
	}

	// Canceling ctx stops the sender. It also ends the loop that reads the replies, by setting a deadline in the past.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()

	// Each request carries a nonce and its send time as an offset from start. The reply echoes both, so no state is
	// kept for each ping.
	start := time.Now()
	// The kernel fills in the checksum.
	request := make([]byte, smallPingSize-ip6Header)
	request[0] = icmp6Request
	nonce := request[icmp6Header:][:nonceLen-8] // the send time takes the last 8 bytes
	rand.Read(nonce)
	pingAll := func() (sent int) {
		for _, a := range to {
			binary.BigEndian.PutUint64(request[icmp6Header+len(nonce):], uint64(time.Since(start)))
			// A failed write means that there is no tunnel to the host.
			if _, err := conn.WriteToIP(request, &net.IPAddr{IP: a.AsSlice()}); err == nil {
				sent++
			}
		}
		return sent
	}

	// The first round shows how many hosts can be pinged at all. The other rounds are sent while the replies are read.
	pingedHosts := pingAll()
	missingReplies := pingedHosts * pings
	var sender sync.WaitGroup
	defer sender.Wait()
	defer cancel() // deferred again, so that it runs before the wait
	sender.Go(func() {
		tick := time.NewTicker(pingGap)
		defer tick.Stop()
		for range pings - 1 {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				pingAll()
			}
		}
	})

	out := map[netip.Addr]PingResult{}
	var slowest time.Duration
	// This timer gives up on lost replies. It stays far in the future until every host has replied once.
	stragglerTimer := time.AfterFunc(math.MaxInt64, cancel)
	defer stragglerTimer.Stop()
	for reply := make([]byte, len(request)); missingReplies > 0; {
		n, _, _, source, err := conn.ReadMsgIP(reply, make([]byte, unix.CmsgSpace(4)))
		if errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("ping other hosts: %w", err)
		}
		if n != len(reply) || !bytes.HasPrefix(reply[icmp6Header:], nonce) {
			continue
		}

		addr, _ := netip.AddrFromSlice(source.IP)
		trips, elapsed := out[addr], time.Since(start)
		rtt := elapsed - time.Duration(binary.BigEndian.Uint64(reply[icmp6Header+len(nonce):]))
		// A surplus reply, or one with an impossible send time, is forged.
		if trips.Answered == pings || rtt <= 0 || rtt > elapsed {
			continue
		}

		trips.Answered++
		if trips.Answered == 1 || rtt < trips.Fastest {
			trips.Fastest = rtt
		}
		out[addr] = trips
		missingReplies--

		slowest = max(slowest, rtt)
		// Every host has replied, so the missing replies are probably lost. Do not wait for them until ctx ends.
		if len(out) >= pingedHosts {
			stragglerTimer.Reset(max(minStragglerWait, time.Duration(pings)*pingGap+2*slowest) - elapsed)
		}
	}
	return out, nil
}
