package userspace

import (
	"unsafe"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

// inbox receives datagrams. One thread uses it.
type inbox struct {
	messages [inboxSize]mmsghdr
	vectors  [inboxSize]unix.Iovec
	controls [inboxSize][controlSpace]byte
	origins  [inboxSize]origin
	buffers  [inboxSize][]byte
}

// inboxSize is the number of messages per recvmmsg. With GRO, each holds many packets.
const inboxSize = 8

// longQueueBytes is the batch size in bytes from which the queue counts as long. Small packets drain quickly.
const longQueueBytes = 64 << 10

func newInbox() *inbox {
	in := &inbox{}
	for i := range in.buffers {
		in.buffers[i] = make([]byte, 65535)
		in.vectors[i].Base = &in.buffers[i][0]
		in.vectors[i].SetLen(len(in.buffers[i]))
	}
	return in
}

// receiveBatch reads one batch without blocking, and calls handle for each datagram, which is valid until the next
// call. queueIsLong means that the batch was full and had at least longQueueBytes, so more is probably queued.
func (in *inbox) receiveBatch(sock *socket, handle func(b []byte, from *origin)) (queueIsLong bool, err error) {
	// The kernel overwrites the lengths in each header, so all of them are set up again. Origins are compared as a
	// whole, and must not keep bytes of an earlier sender.
	for i := range in.messages {
		m := &in.messages[i]
		*m = mmsghdr{}
		in.origins[i] = origin{}
		m.Name, m.Namelen = &in.origins[i].sockaddr[0], sockaddrSize
		m.Iov, m.Control = &in.vectors[i], &in.controls[i][0]
		m.SetIovlen(1)
		m.SetControllen(controlSpace)
	}

	n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG,
		uintptr(sock.fd), uintptr(unsafe.Pointer(&in.messages)), inboxSize, 0, 0, 0)
	if errno != 0 {
		return false, errno
	}

	totalBytes := 0
	for i := range int(n) {
		m, from := &in.messages[i], &in.origins[i]
		to, segmentSize := udpmsg.ParseControl(in.controls[i][:m.Controllen])
		copy(from.localAddr[:], to)
		totalBytes += int(m.len)

		// With GRO, one message holds several datagrams of segmentSize bytes, of which the last may be shorter.
		for rest := in.buffers[i][:m.len]; len(rest) > 0; {
			length := len(rest)
			if segmentSize > 0 {
				length = min(length, segmentSize)
			}
			handle(rest[:length:length], from)
			rest = rest[length:]
		}
	}
	return n == inboxSize && totalBytes >= longQueueBytes, nil
}
