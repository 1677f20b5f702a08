package host

import (
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

// sink is a TCP server that checks that it receives what sendBytes sends. At the end of each connection, it replies
// with the number of bytes received.
func (s *space) sink(port int) {
	s.t.Helper()
	var listener net.Listener
	var err error
	s.in(func() { listener, err = net.Listen("tcp", fmt.Sprintf(":%d", port)) })
	if err != nil {
		s.t.Fatal(err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}

			conn.SetDeadline(time.Now().Add(patience))
			total := 0
			buf := make([]byte, 64<<10)
			for {
				n, err := conn.Read(buf)
				for i := range n {
					if buf[i] != byte((total+i)*7) {
						conn.Close()
					}
				}
				total += n
				if err != nil {
					break
				}
			}
			fmt.Fprint(conn, total)
			conn.Close()
		}
	}()
	s.t.Cleanup(func() { listener.Close(); <-done })
}

// sendBytes sends n bytes to a sink.
func (s *space) sendBytes(to string, n int) error { return s.sendWithin(to, n, patience) }

func (s *space) sendWithin(to string, n int, wait time.Duration) error {
	s.t.Helper()
	return s.inBoth("", to, func(_, to string) error { return s.trySend(to, n, wait) })
}

func (s *space) trySend(to string, n int, wait time.Duration) error {
	var err error
	s.in(func() {
		var conn net.Conn
		if conn, err = net.DialTimeout("tcp", to, wait); err != nil {
			return
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(wait))

		buf := make([]byte, n)
		for i := range buf {
			buf[i] = byte(i * 7)
		}
		if _, err = conn.Write(buf); err != nil {
			return
		}

		conn.(*net.TCPConn).CloseWrite()
		var answer []byte
		if answer, err = io.ReadAll(conn); err == nil && string(answer) != fmt.Sprint(n) {
			err = fmt.Errorf("%q of %d bytes arrived whole", answer, n)
		}
	})
	return err
}

// listen opens a UDP socket, and returns a function that reports whether a packet has arrived. For a multicast address,
// it joins the group on ethwe.
func (s *space) listen(at string) func(time.Duration) bool {
	s.t.Helper()
	var conn *net.UDPConn
	var err error
	s.in(func() {
		addr, _ := net.ResolveUDPAddr("udp4", at)
		if addr.IP.IsMulticast() {
			link, e := net.InterfaceByName(containerLink)
			if e != nil {
				err = e
				return
			}
			conn, err = net.ListenMulticastUDP("udp4", link, addr)
			return
		}
		conn, err = net.ListenUDP("udp", &net.UDPAddr{Port: addr.Port})
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.Close() })

	return func(wait time.Duration) bool {
		conn.SetReadDeadline(time.Now().Add(wait))
		_, _, err := conn.ReadFrom(make([]byte, 100))
		return err == nil
	}
}

// send sends one UDP packet from an address.
func (s *space) send(from, to string) {
	s.t.Helper()
	s.in(func() {
		d := net.Dialer{}
		if from != "" {
			d.LocalAddr = &net.UDPAddr{IP: net.ParseIP(from)}
		}
		c, err := d.Dial("udp", to)
		if err != nil {
			s.t.Errorf("send from %s: %v", from, err)
			return
		}
		defer c.Close()
		c.Write([]byte("hello"))
	})
}

// sendToGroup sends to a multicast or broadcast address.
func (s *space) sendToGroup(to string) {
	s.t.Helper()
	s.in(func() {
		c, err := net.ListenPacket("udp4", ":0")
		if err != nil {
			s.t.Error(err)
			return
		}
		defer c.Close()
		addr, _ := net.ResolveUDPAddr("udp4", to)
		if _, err := c.WriteTo([]byte("hello"), addr); err != nil {
			s.t.Errorf("send to %s: %v", to, err)
		}
	})
}

// icmp6 sends an ICMPv6 echo request; the kernel fills in the checksum.
func (s *space) icmp6(to string, wait time.Duration) error {
	var err error
	s.in(func() {
		var c net.PacketConn
		if c, err = net.ListenPacket("ip6:ipv6-icmp", "::"); err != nil {
			return
		}
		defer c.Close()
		if _, err = c.WriteTo([]byte{128, 0, 0, 0, 0x57, 0xef, 0, 1}, &net.IPAddr{IP: net.ParseIP(to)}); err != nil {
			return
		}

		c.SetDeadline(time.Now().Add(wait))
		buf := make([]byte, 1500)
		for {
			n, peer, e := c.ReadFrom(buf)
			if e != nil {
				err = e
				return
			}
			if n >= 8 && buf[0] == 129 && peer.String() == to {
				return
			}
		}
	})
	return err
}

// counter reads a value of /proc/net/snmp.
func (s *space) counter(group, name string) string {
	var names []string
	for line := range strings.Lines(s.run("cat", "/proc/net/snmp")) {
		f := strings.Fields(line)
		if f[0] != group+":" {
			continue
		}
		if names == nil {
			names = f
			continue
		}
		for i, n := range names {
			if n == name {
				return f[i]
			}
		}
	}
	return "?"
}

func (s *space) hasRoute(want string) {
	s.t.Helper()
	if got := s.run("ip", "route"); !strings.Contains(got, want) {
		s.t.Errorf("the route %q is missing:\n%s", want, got)
	}
}

func (s *space) lacksRoute(want string) {
	s.t.Helper()
	if got := s.run("ip", "route"); strings.Contains(got, want) {
		s.t.Errorf("the route %q exists, want it absent:\n%s", want, got)
	}
}
