package userspace

import (
	"bytes"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// inbound decrypts datagrams from the sockets and writes their packets to the TUN interface.
func (d *Device) inbound(pair [2]*socket, l *link, stop event) {
	in := newInbox()
	out := newCoalescer(l, d.o.Log)
	var n nonce
	var queue backlog
	var now time.Duration // of the batch

	handle := func(msg []byte, from *origin) {
		if len(msg) < 4 {
			return
		}
		if binary.LittleEndian.Uint32(msg) == typeData {
			if queue.drops(now) {
				return
			}
			if packet := d.protocol.open(now, msg, from, &n); packet != nil {
				out.add(packet)
			}
			return
		}
		d.queueHandshake(msg, from)
	}

	var open []*socket
	var fds []int
	for _, s := range pair {
		if s != nil {
			open, fds = append(open, s), append(fds, s.fd)
		}
	}
	poller := stop.or(fds...)
	defer poller.close()

	for poller.wait() == nil {
		long := false
		for i, s := range open {
			if !poller.ready(i) {
				continue
			}

			now = d.now()
			queued, err := in.receive(s, handle)
			out.flush()
			long = long || queued
			if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) {
				d.o.Log.Debug("receive", "err", err)
			}
		}
		queue.sample(d.now(), long)
	}
}

// queueHandshake queues a handshake message for control. It is unauthenticated, so one of the wrong size is dropped.
func (d *Device) queueHandshake(msg []byte, from *origin) {
	if size, ok := handshakeSizes[binary.LittleEndian.Uint32(msg)]; !ok || len(msg) != size {
		return
	}
	select {
	case d.handshakes <- handshakeMessage{bytes.Clone(msg), *from}:
	default:
	}
}
