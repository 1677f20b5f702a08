package wireguard

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

const (
	// pingGap is the time between two pings to the same host.
	pingGap = 10 * time.Millisecond
	// minStragglerWait is the minimum time from the first ping until the remaining replies count as lost.
	minStragglerWait = 1200 * time.Millisecond
	// sendTimeAt is the offset in a ping of its send time, which takes the place of the last 8 bytes of the nonce.
	sendTimeAt = icmp6Header + nonceLen - 8
)

// PingResult summarizes a host's replies to pings.
type PingResult struct {
	Fastest  time.Duration
	Answered int
}

// withReply returns r with one more reply counted.
func (r PingResult) withReply(rtt time.Duration) PingResult {
	r.Answered++
	if r.Answered == 1 || rtt < r.Fastest {
		r.Fastest = rtt
	}
	return r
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

	// Canceling ctx stops the sender, and ends the loop that reads the replies.
	ctx, cancel := context.WithCancel(ctx)
	defer interruptReads(ctx, conn)()

	// Each request carries a nonce and its send time as an offset from start. The reply echoes both, so no state is
	// kept for each ping.
	start := time.Now()
	request, nonce := newEchoRequest(smallPingSize, sendTimeAt-icmp6Header)
	pingAll := func() (sent int) {
		for _, a := range to {
			binary.BigEndian.PutUint64(request[sendTimeAt:], uint64(time.Since(start)))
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
	defer cancel() // runs before the wait
	sender.Go(func() { repeatRounds(ctx, pings-1, pingAll) })

	out := map[netip.Addr]PingResult{}
	var slowest time.Duration
	// This timer gives up on lost replies. It stays far in the future until every host has replied once.
	stragglerTimer := time.AfterFunc(math.MaxInt64, cancel)
	defer stragglerTimer.Stop()
	for reply := make([]byte, len(request)); missingReplies > 0; {
		// The socket admits only echo replies.
		n, _, _, source, err := conn.ReadMsgIP(reply, nil)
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
		rtt := elapsed - time.Duration(binary.BigEndian.Uint64(reply[sendTimeAt:]))
		// A surplus reply, or one with an impossible send time, is forged.
		if trips.Answered == pings || rtt <= 0 || rtt > elapsed {
			continue
		}

		out[addr] = trips.withReply(rtt)
		missingReplies--

		slowest = max(slowest, rtt)
		// Every host has replied, so the missing replies are probably lost. Do not wait for them until ctx ends.
		if len(out) >= pingedHosts {
			stragglerTimer.Reset(max(minStragglerWait, time.Duration(pings)*pingGap+2*slowest) - elapsed)
		}
	}
	return out, nil
}

// repeatRounds calls sendRound after each pingGap, until it has done so the given number of times or ctx is done.
func repeatRounds(ctx context.Context, rounds int, sendRound func() int) {
	tick := time.NewTicker(pingGap)
	defer tick.Stop()
	for range rounds {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			sendRound()
		}
	}
}
