package userspace

import (
	"bytes"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// runInbound is the inbound thread of one queue. It decrypts datagrams from the queue's sockets and writes their
// packets to the TUN interface, until stop is signaled.
func (d *Device) runInbound(pair [2]*socket, tun *tunQueue, stop event) {
	inbox := newInbox()
	coalescer := newCoalescer(tun, d.opts.Log)
	var nonceBuf nonce
	var socketBacklog backlog
	var now time.Duration // read once for each batch

	handleDatagram := func(msg []byte, from *origin) {
		// The first four bytes are the message type.
		if len(msg) < 4 {
			return
		}
		if binary.LittleEndian.Uint32(msg) == typeData {
			// While the socket's queue stays long, an occasional drop makes TCP senders slow down.
			if socketBacklog.claimDrop(now) {
				return
			}
			if packet := d.protocol.openData(now, msg, from, &nonceBuf); packet != nil {
				coalescer.addPacket(packet)
			}
			return
		}

		// Any other message belongs to a handshake, which is too expensive for this thread.
		d.queueHandshake(msg, from)
	}

	// The IPv6 socket is nil if the kernel lacks IPv6.
	var socks []*socket
	var fds []int
	for _, s := range pair {
		if s != nil {
			socks, fds = append(socks, s), append(fds, s.fd)
		}
	}
	poller := stop.newWaiter(fds...)
	defer poller.close()

	for poller.wait() == nil {
		queueIsLong := false
		for i, s := range socks {
			if !poller.isReadable(i) {
				continue
			}

			now = d.now()
			moreQueued, err := inbox.receiveBatch(s, handleDatagram)
			// The decrypted packets lie in the inbox's buffers, so they must be written before the next batch is read.
			coalescer.flush()
			queueIsLong = queueIsLong || moreQueued
			if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) {
				d.opts.Log.Debug("receive", "err", err)
			}
		}
		socketBacklog.recordQueue(d.now(), queueIsLong)
	}
}

// queueHandshake queues a handshake message for runControl. The message is not authenticated yet, so it is dropped if
// it has the wrong size or the queue is full.
func (d *Device) queueHandshake(msg []byte, from *origin) {
	if size, ok := handshakeSizes[binary.LittleEndian.Uint32(msg)]; !ok || len(msg) != size {
		return
	}
	select {
	case d.handshakeQueue <- handshakeMessage{bytes.Clone(msg), *from}:
	default:
	}
}
