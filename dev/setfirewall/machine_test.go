package main

import (
	"fmt"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/host"
	"weft/internal/bools"
)

// machine is a network namespace with weft's firewall. All its interfaces are TUN and TAP devices, so the kernel has
// handled a packet when the write of it returns.
type machine struct {
	*tracer
	devices map[string]int              // by sender
	nextHop map[string]net.HardwareAddr // by sender
	raw     map[string][2]int           // an IPv4 and an IPv6 socket for the senders root and user
	loop    int                         // a UDP socket that is connected to itself
}

// surroundings has other programs' interfaces, one of them with a name like weft's, a network inside the mesh's range,
// and translations like those of Docker and kube-proxy.
const surroundings = `
	echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
	echo 0 | tee /proc/sys/net/ipv6/conf/*/accept_dad
	echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
	ip -batch - <<-END
		link set lo up
		link add docker0 address 02:00:00:00:00:01 up type bridge
		link set veth0 master docker0 up
		link set eth0 up
		link set weftx up
		link set wefthost up
		addr add 172.17.0.1/16 dev docker0
		addr add 192.168.1.2/24 dev eth0
		addr add 10.47.0.2/24 dev eth0
		addr add 2001:db8::2/64 dev eth0
		addr add 169.254.53.2/31 dev wefthost
		route add default via 192.168.1.1
		route add ::/0 dev eth0
	END
	nft 'table ip ports {
		chain published {
			type nat hook prerouting priority dstnat
			dnat to tcp dport map { 30080: 10.32.0.2, 30081: 10.40.0.2, 30082: 172.17.0.2 }
		}
	}'`

// permissive lets as many packets as possible reach the firewall, and keeps conntrack from depending on time.
const permissive = `cd /proc/sys/net
	echo 0 | tee ipv4/conf/*/rp_filter ipv6/conf/*/disable_ipv6 netfilter/nf_conntrack_checksum
	echo 1 | tee ipv4/conf/*/accept_local ipv4/conf/*/route_localnet ipv4/conf/weft*/forwarding
	echo 3600 | tee netfilter/nf_conntrack_*_timeout*`

// newMachine moves the test's thread to a new network namespace, and sets up a scenario there.
func newMachine(t *testing.T, s scenario, set, stop func(request) error) *machine {
	// The thread is never unlocked, so that it exits with the test.
	runtime.LockOSThread()
	check(t, unix.Unshare(unix.CLONE_NEWNET))

	m := &machine{devices: map[string]int{}, nextHop: map[string]net.HardwareAddr{}, raw: map[string][2]int{}}
	links := map[string]string{"vwestray": "vwestray", "stray": "stray"} // the ports of weft's bridge, by sender
	for _, c := range containers {
		links[c.name] = host.VethName(c.name)
	}
	for _, name := range []string{host.Tunnel, "wefthost", "weftx", "eth0", "veth0"} {
		m.devices[name] = openDevice(t, name)
	}
	sh(t, surroundings)

	r := s.request()
	if len(r.Config.Routes.Exported) > 0 {
		sh(t, "echo 0 >/proc/sys/net/ipv4/conf/eth0/forwarding") // for weft to enable
	}
	check(t, set(r))
	if s.stopped {
		check(t, stop(request{Stop: true}))
		// These devices return before the next launch writes rules.
		for _, name := range []string{host.Tunnel, "wefthost"} {
			m.devices[name] = openDevice(t, name)
		}
	}

	batch := "link set weftwg up\nlink set wefthost up\n"
	for _, sender := range senders {
		if link, ok := links[sender]; ok {
			m.devices[sender] = openDevice(t, link)
			batch += fmt.Sprintf("link set %[1]s master weft up\nlink set %[1]s type bridge_slave hairpin on\n", link)
		}
	}
	sh(t, "ip -batch - <<END\n"+batch+"END")

	m.tracer = newTracer(t)
	sh(t, permissive+fmt.Sprintf(`
		[ ! -d bridge ] || echo %d | tee bridge/bridge-nf-call-ip*tables
		for family in 4 6; do ip -$family -batch - <<END`+"\n%sEND\ndone", bools.Int(s.bridgeNetfilter), forcedRoutes()))
	waitForLinks(t)

	for sender := range m.devices {
		receiver := sender
		if _, ok := links[sender]; ok {
			receiver = host.Bridge
		} else if sender == "veth0" {
			receiver = "docker0"
		}
		link, err := net.InterfaceByName(receiver)
		check(t, err)
		m.nextHop[sender] = link.HardwareAddr
	}
	m.openSockets(t)
	return m
}

// forcedRoutes returns the commands that route packets by their TOS field. The firewall must hold whatever the routes
// are.
func forcedRoutes() (batch string) {
	for i, link := range exits[1:] {
		kind := "unicast"
		table := 101 + i
		if link == "lo" {
			kind = "local"
		}
		batch += fmt.Sprintf("route add %s default dev %s table %d\nrule add pref 1 tos %#x table %[3]d\n",
			kind, link, table, packet{exit: link}.tos())
	}
	return batch
}

// waitForLinks waits until the kernel has noticed the bridges' carriers, and has enabled all IPv6 addresses.
func waitForLinks(t *testing.T) {
	deadline := time.Now().Add(time.Minute)
	for {
		state := sh(t, "ip addr")
		if !strings.Contains(state, "tentative") && !strings.Contains(state, "NO-CARRIER") {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the interfaces are not ready:\n%s", state)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// closeLater returns a function that checks the opening of a descriptor, and closes it when the test ends.
func closeLater(t *testing.T) func(int, error) int {
	return func(fd int, err error) int {
		t.Helper()
		check(t, err)
		t.Cleanup(func() { unix.Close(fd) })
		return fd
	}
}

func openDevice(t *testing.T, name string) int {
	fd := closeLater(t)(unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0))
	req, err := unix.NewIfreq(name)
	check(t, err)
	req.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	if name == host.Tunnel {
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	}
	check(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, req))
	return fd
}

func (m *machine) openSockets(t *testing.T) {
	socket := func(family, kind, proto int) int {
		return closeLater(t)(unix.Socket(family, kind|unix.SOCK_CLOEXEC, proto))
	}

	for sender, uid := range map[string]int{"root": 0, "user": 1000} {
		// The file system UID is that of this thread only, and decides who owns a socket.
		check(t, unix.Setfsuid(uid))
		m.raw[sender] = [2]int{
			socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW),
			socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW),
		}
		check(t, unix.Setfsuid(0))
		// Packets that wait for a neighbour count against the send buffer.
		for _, fd := range m.raw[sender] {
			check(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 64<<20))
		}
	}

	m.loop = socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	self := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: loopPort}
	check(t, unix.Bind(m.loop, self))
	check(t, unix.Connect(m.loop, self))
	check(t, unix.SetsockoptTimeval(m.loop, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 60}))
}

// send returns what happens to a packet.
func (m *machine) send(p packet) []event {
	var err error
	switch fd, isDevice := m.devices[p.sender]; {
	case p.sender == host.Tunnel:
		_, err = unix.Write(fd, p.ip())
	case isDevice:
		_, err = unix.Write(fd, p.frame(macOf(p.sender), m.nextHop[p.sender]))
	default:
		err = m.sendFromHost(p)
	}

	path := m.events()
	if err != nil {
		path = append(path, event{what: err.Error()})
	}
	return path
}

func (m *machine) sendFromHost(p packet) (err error) {
	if to := p.to.Addr(); to.Is4() {
		fd := m.raw[p.sender][0]
		check(m.t, unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TOS, p.tos()))
		err = unix.Sendto(fd, p.ip(), 0, &unix.SockaddrInet4{Addr: to.As4()})
	} else {
		fd := m.raw[p.sender][1]
		check(m.t, unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_TCLASS, p.tos()))
		err = unix.Sendto(fd, p.ip(), 0, &unix.SockaddrInet6{Addr: to.As16()})
	}

	// Loopback has a queue. The packet has left it when a later one arrives.
	_, sent := unix.Write(m.loop, []byte{0})
	check(m.t, sent)
	var received error = unix.EINTR
	for received == unix.EINTR {
		_, received = unix.Read(m.loop, []byte{0})
	}
	check(m.t, received)
	return err
}
