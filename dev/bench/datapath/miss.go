package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/net/ipv4"

	"weft/internal/netlab"
)

// uncached names the path that is weft without its flow cache.
const uncached = "weft-uncached"

// missFigures are all CPU times: of a flow that hits the cache, for comparison, and of traffic that misses it.
var missFigures = []figure{smallAll, virtualAll, flowsAll, newFlowsAll}

// The numbers of flows that send in turn. The cache holds only a part of manyFlows, and each of newFlows sends so
// rarely that it never hits.
const manyFlows, newFlows = 10_000, 64_000

// misses compares weft with and without its flow cache, on one host.
func (b bench) misses(lab *netlab.Lab) error {
	var pairs []*pair
	for _, name := range []string{uncached, "weft"} {
		p, err := connectWithService(lab, b.bin, name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		pairs = append(pairs, p)
	}

	const title = "cache misses"
	results, err := compare(pairs, missFigures, b.rounds*shorter, b.during/shorter)
	if err != nil {
		return err
	}
	return errors.Join(results.print(os.Stdout, title, missFigures), results.judge(os.Stdout, title, missGoals))
}

// connectWithService creates a host with two plain containers, and a third that has a virtual IP.
func connectWithService(lab *netlab.Lab, bin, name string) (*pair, error) {
	host, err := lab.Host(name+"-miss", netlab.HostOptions{})
	if err != nil {
		return nil, err
	}

	p := &pair{name: name, bin: bin, hosts: [2]*netlab.Host{host, host}}
	out, err := p.sh(0, fmt.Sprintf(`PATH=%s:$PATH
		weft launch --datapath userspace --no-port-mapping --fast-path=%t >&2
		for n in 0 1 2; do ip netns add c$n; done
		weft attach netns:/run/netns/c0
		weft attach netns:/run/netns/c1
		weft attach --label weft.balance=api netns:/run/netns/c2
		until weft services | grep -o '250\.[0-9.]*'; do sleep 0.1; done`, bin, name != uncached))
	if err != nil {
		return nil, err
	}

	for i := range p.containers {
		p.containers[i] = container{host, fmt.Sprintf("/run/netns/c%d", i)}
	}

	service := *p
	service.containers[1].netns = "/run/netns/c2"
	if _, err := fmt.Sscan(out, &p.addrs[0], &p.addrs[1], &service.addrs[1], &service.virtualIP); err != nil {
		return nil, fmt.Errorf("read the addresses in %q: %w", out, err)
	}
	p.service = &service
	return p, p.prepare(lab)
}

// sendFlows returns a function like sendSmall, whose packets belong to n flows in turn. They come from a raw socket,
// because the cost of n UDP sockets would dilute that of the path.
func (p *pair) sendFlows(n int) func(time.Duration) (float64, error) {
	return func(during time.Duration) (packets float64, err error) {
		unused, to, err := p.datagrams()
		if err != nil {
			return 0, err
		}
		defer unused.Close()
		defer to.Close()

		target := to.LocalAddr().(*net.UDPAddr)
		var from *net.IPConn
		err = p.containers[0].Do(func() (err error) {
			from, err = net.DialIP("ip4:udp", nil, &net.IPAddr{IP: target.IP})
			return err
		})
		if err != nil {
			return 0, err
		}
		defer from.Close()

		const udpHeader = 8
		out := messages(batch, udpHeader+smallSize)
		sent := 0
		return exchange(ipv4.NewPacketConn(from), to, during, func() []ipv4.Message {
			for _, m := range out {
				// Write the UDP header, whose checksum stays zero.
				for i, field := range []int{1 + sent%n, target.Port, udpHeader + smallSize} {
					binary.BigEndian.PutUint16(m.Buffers[0][2*i:], uint16(field))
				}
				sent++
			}
			return out
		})
	}
}
