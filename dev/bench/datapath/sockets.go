package main

import (
	"errors"
	"net"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// datagrams is a pair of UDP sockets, from the first container to the second.
func (p *pair) datagrams() (from, to *net.UDPConn, err error) {
	err = p.containers[1].Do(func() (err error) {
		to, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(p.addrs[1])})
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	err = p.containers[0].Do(func() (err error) {
		target := *to.LocalAddr().(*net.UDPAddr)
		if p.virtualIP != "" {
			target.IP = net.ParseIP(p.virtualIP)
		}
		from, err = net.DialUDP("udp4", nil, &target)
		return err
	})
	if err != nil {
		to.Close()
		return nil, nil, err
	}
	return from, to, nil
}

// stream is a TCP connection from the first container to the second.
func (p *pair) stream() (from, to *net.TCPConn, err error) {
	var listener *net.TCPListener
	err = p.containers[1].Do(func() (err error) {
		listener, err = net.ListenTCP("tcp4", &net.TCPAddr{IP: net.ParseIP(p.addrs[1])})
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	defer listener.Close()

	err = p.containers[0].Do(func() (err error) {
		from, err = net.DialTCP("tcp4", nil, listener.Addr().(*net.TCPAddr))
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	if to, err = listener.AcceptTCP(); err != nil {
		from.Close()
		return nil, nil, err
	}

	if err := useCubic(from); err != nil {
		return nil, nil, errors.Join(err, from.Close(), to.Close())
	}
	return from, to, nil
}

// useCubic has a connection decide as Linux does by default how much to send, whatever this machine is
// set to.
func useCubic(c *net.TCPConn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var set error
	err = raw.Control(func(fd uintptr) {
		set = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic")
	})
	return errors.Join(err, set)
}

// messages returns n buffers of a size, for calls that send or receive several at once.
func messages(n, size int) []ipv4.Message {
	ms := make([]ipv4.Message, n)
	for i := range ms {
		ms[i].Buffers = [][]byte{make([]byte, size)}
	}
	return ms
}
