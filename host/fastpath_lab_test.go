package host

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/host/internal/flowcache"
	"weft/host/internal/nft"
	"weft/host/probe"
	"weft/internal/bools"
	"weft/internal/checksum"
)

// flowLab is a host whose containers and tunnel send crafted packets, and report exactly what they receive.
type flowLab struct {
	*testHost
	maxAge time.Duration // of the flow cache; 0: there is none
	spaces [labTunnel]*space
	maxMTU [labTunnel]int     // InterfaceConfig.MaxMTU of each container
	ends   [labTunnel + 1]int // a packet socket in each container, and the TUN device
	loop   int                // a UDP socket that is connected to itself
}

// labTunnel is the index of the tunnel among the ends. The containers come before it.
const labTunnel = 4

const vnetHeaderSize = 10 // struct virtio_net_hdr, which precedes the frames of the packet sockets

func labKey(i int) string { return "c" + strconv.Itoa(i) }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// newFlowLab gives container i the address 10.32.0.(i+1)/16.
func newFlowLab(t *testing.T, maxAge time.Duration) *flowLab {
	t.Helper()
	l := &flowLab{testHost: newTestHost(t), maxAge: maxAge}
	l.c.OwnedPrefixes = parsePrefixes("10.32.0.0/24")
	l.in(func() {
		l.ends[labTunnel] = must(unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0))
		req := must(unix.NewIfreq(Tunnel))
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		must(0, unix.IoctlIfreq(l.ends[labTunnel], unix.TUNSETIFF, req))
		l.loop = must(unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0))
		self := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: 9}
		must(0, unix.Bind(l.loop, self))
		must(0, unix.Connect(l.loop, self))
	})
	t.Cleanup(func() {
		for _, fd := range append(l.ends[:], l.loop) {
			if fd != 0 {
				unix.Close(fd)
			}
		}
	})

	for i := range l.spaces {
		l.spaces[i] = newSpace(t)
		l.spaces[i].run("nft", "add table ip mute; add chain ip mute c { type filter hook prerouting priority 0; policy drop; }")
		l.c.Containers = append(l.c.Containers, Container{Veth: VethName(labKey(i)), Addrs: parsePrefixes(fmt.Sprintf("10.32.0.%d/16", i+1))})
	}

	l.startRouter()
	// Nothing may depend on time. The packets have no transport checksums.
	l.sh(`cd /proc/sys/net; echo 0 >ipv4/icmp_ratemask; echo 0 >netfilter/nf_conntrack_checksum
		echo 3600 | tee netfilter/nf_conntrack_udp_timeout* netfilter/nf_conntrack_tcp_timeout_*
		nft 'add table ip other; add chain ip other c { type filter hook forward priority 0; }; add rule ip other c counter'`)
	return l
}

// startRouter replaces the Host, and attaches all containers.
func (l *flowLab) startRouter() {
	l.t.Helper()
	services := l.h.balancing
	l.restart()
	l.h.balancing = services
	if l.maxAge > 0 {
		flows := must(flowcache.Load(l.maxAge))
		l.t.Cleanup(func() { flows.Close() })
		l.h.fastPath.flows, l.h.fastPath.attachErrors = flows, map[string]error{}
	}

	l.apply()
	for i := range l.spaces {
		l.plug(i)
	}
}

// plug attaches a container, and opens its packet socket. Its own address does not matter, because it is mute.
func (l *flowLab) plug(i int) {
	l.t.Helper()
	port := l.port(l.spaces[i], labKey(i), "10.32.0.99/16")
	port.MaxMTU = l.maxMTU[i]
	l.in(func() { must(l.h.Attach(port)) })

	if l.ends[i] != 0 {
		unix.Close(l.ends[i])
	}
	l.spaces[i].in(func() {
		fd := must(unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0))
		l.ends[i] = fd
		must(0, unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1))
		link := must(net.InterfaceByName(containerLink))
		must(0, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: probe.EtherType(unix.ETH_P_IP), Ifindex: link.Index}))
	})
}

// filtered returns how many packets another firewall's forward chain has seen.
func (l *flowLab) filtered() int {
	return must(strconv.Atoi(regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(l.sh("nft list table ip other"))[1]))
}

// craftedPacket describes a packet. The zero value of each field after size is the usual case.
type craftedPacket struct {
	end      int // that sends it
	from, to netip.AddrPort
	proto    byte
	id       uint16
	size     int // of the IP packet or, with GSO, of each of its three segments

	fromMAC, toMAC           net.HardwareAddr
	ttl, tos, flags          byte
	fragment                 uint16 // the flags and offset, with DF inverted
	padding                  int    // negative: truncated
	options, vlan, gso, torn bool   // torn: the header checksum is wrong
}

// Values of craftedPacket.flags, in which ACK is inverted.
const (
	labFIN    = 0x01
	labSYNACK = 0x02
	labRST    = 0x04
	labPSH    = 0x08
	labSYN    = 0x12
)

// ip encodes the packet from its IP header on, and returns the length of the headers.
func (p craftedPacket) ip() (b []byte, headers int) {
	const dontFragment, ack = 0x4000, 0x10
	header, transport := probe.HeaderSize, 8
	if p.options {
		header += 4 // the end of the list
	}
	if p.proto == unix.IPPROTO_TCP {
		transport = probe.HeaderSize
	}
	headers, size := header+transport, p.size
	if p.gso {
		size += 2 * (p.size - headers)
	}

	b = make([]byte, size)
	b[0], b[1], b[8], b[9] = 0x40|byte(header/4), p.tos, 64^p.ttl, p.proto
	binary.BigEndian.PutUint16(b[2:], uint16(size-p.padding))
	binary.BigEndian.PutUint16(b[4:], p.id)
	binary.BigEndian.PutUint16(b[6:], dontFragment^p.fragment)
	copy(b[nft.Saddr:], p.from.Addr().AsSlice())
	copy(b[nft.Daddr:], p.to.Addr().AsSlice())
	binary.BigEndian.PutUint16(b[10:], ^checksum.Sum(b[:header], []byte{0, byte(bools.Int(p.torn))}))

	binary.BigEndian.PutUint16(b[header:], p.from.Port())
	binary.BigEndian.PutUint16(b[header+2:], p.to.Port())
	if p.proto == unix.IPPROTO_TCP {
		b[header+12], b[header+13], b[header+14] = probe.HeaderSize/4<<4, ack^p.flags, 0xff
	} else {
		binary.BigEndian.PutUint16(b[header+4:], uint16(size-header))
	}
	return b, headers
}

// encode returns what to write to the packet's end.
func (p craftedPacket) encode() []byte {
	p.gso = p.gso && p.end != labTunnel && p.proto == unix.IPPROTO_TCP
	ip, headers := p.ip()
	if p.end == labTunnel {
		return ip
	}

	ethernet := slices.Concat(bridgeMAC(testControl), containerMAC(VethName(labKey(p.end))))
	copy(ethernet, p.toMAC)
	copy(ethernet[6:], p.fromMAC)
	if p.vlan {
		ethernet = append(ethernet, 0x81, 0, 0, 7)
	}
	ethernet = append(ethernet, 0x08, 0)

	vnet := make([]byte, vnetHeaderSize)
	if p.gso {
		vnet[0], vnet[1] = unix.VIRTIO_NET_HDR_F_NEEDS_CSUM, unix.VIRTIO_NET_HDR_GSO_TCPV4
		end := len(ethernet) + headers
		for i, v := range []int{end, p.size - headers, end - probe.HeaderSize, 16} { // the last two locate the checksum
			binary.NativeEndian.PutUint16(vnet[2+2*i:], uint16(v))
		}
	}
	return slices.Concat(vnet, ethernet, ip)
}

// send sends the packets in turn, and describes for each what arrives anywhere as a result.
func (l *flowLab) send(packets ...craftedPacket) (results []string) {
	l.in(func() {
		// Each CPU has its own cache, and its own queue of packets in transit.
		var allowed, one unix.CPUSet
		must(0, unix.SchedGetaffinity(0, &allowed))
		for cpu := 0; one.Count() == 0; cpu++ {
			if allowed.IsSet(cpu) {
				one.Set(cpu)
			}
		}
		must(0, unix.SchedSetaffinity(0, &one))

		buf := make([]byte, 1<<14)
		for _, p := range packets {
			result := ""
			if _, err := unix.Write(l.ends[p.end], p.encode()); err != nil {
				result = err.Error()
			}
			// Each pass through that queue takes the packet one hop further.
			for range 3 {
				must(unix.Write(l.loop, buf[:1]))
				must(unix.Read(l.loop, buf))
			}
			results = append(results, result+l.receive(buf))
		}
	})
	return results
}

// receive describes the IPv4 packets that have arrived.
func (l *flowLab) receive(buf []byte) (out string) {
	for end, fd := range l.ends {
		for n, err := unix.Read(fd, buf); err == nil; n, err = unix.Read(fd, buf) {
			ethernet, ip := []byte(nil), buf[:n]
			if end != labTunnel {
				ethernet, ip = ip[vnetHeaderSize:][:14], ip[vnetHeaderSize+14:]
			}
			switch {
			case ip[0]>>4 != 4 || ip[9] == unix.IPPROTO_IGMP:
			case ip[9] == unix.IPPROTO_ICMP && ip[20] == nft.ICMPUnreachable && ip[21] < 2: // routes limit their rate
			case ip[9] == unix.IPPROTO_ICMP: // its ID is random
				out += fmt.Sprintf("[%d: ICMP %d/%d MTU %d]", end, ip[20], ip[21], binary.BigEndian.Uint16(ip[26:]))
			default:
				hideRandomPort(ip)
				out += fmt.Sprintf("[%d: %d bytes %x %x]", end, len(ip), ethernet, ip[:min(len(ip), 40)])
			}
		}
	}
	return out
}

// hideRandomPort clears a source port that the kernel has chosen, and the checksum that covers it. If NAT would give a
// connection the addresses and ports of another, the kernel replaces a source port from 512 to 1023 with a random one
// from 600 to 1023.
func hideRandomPort(ip []byte) {
	transport := ip[ip[0]&0x0f*4:]
	if len(transport) < probe.HeaderSize { // a last fragment
		return
	}
	port := binary.BigEndian.Uint16(transport)
	if port < 600 || port > 1023 {
		return
	}

	checksum := 6
	if ip[9] == unix.IPPROTO_TCP {
		checksum = 16
	}
	clear(transport[:2])
	clear(transport[checksum : checksum+2])
}
