package userspace

import (
	"bytes"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// runInbound decrypts datagrams from the sockets and writes their packets to the TUN interface.
func (d *Device) runInbound(pair [2]*socket, l *tunQueue, stop event) {
	in := newInbox()
	out := newCoalescer(l, d.opts.Log)
	var n nonce
	var queue backlog
	var now time.Duration // of the batch

	handle := func(msg []byte, from *origin) {
		if len(msg) < 4 {
			return
		}
		if binary.LittleEndian.Uint32(msg) == typeData {
			if queue.claimDrop(now) {
				return
			}
			if packet := d.protocol.openData(now, msg, from, &n); packet != nil {
				out.addPacket(packet)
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
	poller := stop.newWaiter(fds...)
	defer poller.close()

	for poller.wait() == nil {
		long := false
		for i, s := range open {
			if !poller.isReadable(i) {
				continue
			}

			now = d.now()
			queued, err := in.receiveBatch(s, handle)
			out.flush()
			long = long || queued
			if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) {
				d.opts.Log.Debug("receive", "err", err)
			}
		}
		queue.recordQueue(d.now(), long)
	}
}

// queueHandshake queues a handshake message for control. It is unauthenticated, so one of the wrong size is dropped.
func (d *Device) queueHandshake(msg []byte, from *origin) {
	if size, ok := handshakeSizes[binary.LittleEndian.Uint32(msg)]; !ok || len(msg) != size {
		return
	}
	select {
	case d.handshakeQueue <- handshakeMessage{bytes.Clone(msg), *from}:
	default:
	}
}
