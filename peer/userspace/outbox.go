package userspace

import (
	"encoding/binary"
	"errors"
	"unsafe"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

// gsoGroup is a run of datagrams to one endpoint that form one GSO message. All but the last have the same size.
type gsoGroup struct {
	to           *endpoint
	start, end   int // offsets in outbox.buf
	datagramSize int // of each datagram but the last
	count        int
}

// outbox collects encrypted datagrams in one buffer and sends them with sendmmsg. It is used by a single thread.
type outbox struct {
	buf      []byte
	used     int
	groups   []gsoGroup
	messages [maxGroups]mmsghdr
	vectors  [maxGroups]unix.Iovec
	controls [maxGroups][controlSpace]byte
	groupOf  [maxGroups]int // for each message, the index of its group
}

const (
	maxGroups = 64
	// fullBufferWaitMillis is how long to wait for room in a full send buffer before dropping the batch.
	fullBufferWaitMillis = 100
	// outboxSize exceeds the total size of the segments of a 64 KiB GSO packet.
	outboxSize = 256 << 10
)

func newOutbox() *outbox {
	return &outbox{buf: make([]byte, outboxSize), groups: make([]gsoGroup, 0, maxGroups)}
}

// nextBuffer returns the buffer for the next datagram, or nil if the outbox must be sent first.
func (o *outbox) nextBuffer(size int) []byte {
	if o.used+size > len(o.buf) || len(o.groups) == maxGroups {
		return nil
	}
	return o.buf[o.used : o.used+size : o.used+size]
}

// commitDatagram adds the datagram that was written into the result of nextBuffer. With gso, it extends the last group
// if it can, and otherwise starts one.
func (o *outbox) commitDatagram(size int, to *endpoint, gso bool) {
	offset := o.used
	o.used += size

	if n := len(o.groups); n > 0 && gso {
		last := &o.groups[n-1]
		// Only the last datagram of a GSO message may be shorter, so a short one ends the group.
		allFullSize := last.end-last.start == last.count*last.datagramSize
		hasRoom := last.count < udpmsg.MaxSegments && o.used-last.start <= udpmsg.MaxPayload
		if last.to == to && allFullSize && size <= last.datagramSize && hasRoom {
			last.end, last.count = o.used, last.count+1
			return
		}
	}

	o.groups = append(o.groups, gsoGroup{to, offset, o.used, size, 1})
}

// lastGroupFull reports whether the last group has reached the kernel's limit on the number of datagrams in a GSO
// message. It does not check the limit on bytes.
func (o *outbox) lastGroupFull() bool {
	return len(o.groups) > 0 && o.groups[len(o.groups)-1].count == udpmsg.MaxSegments
}

// sendOn sends the groups whose endpoints have the socket's address family. A group is a run of datagrams to one
// endpoint, and is sent as one message. sendOn continues after a refused message, and returns the last error.
func (o *outbox) sendOn(sock *socket) (lastErr error) {
	// Build the messages in the outbox's own arrays, so that sending allocates nothing.
	count := 0
	for i := range o.groups {
		grp := &o.groups[i]
		if grp.to.isIPv6() != sock.ip6 {
			continue
		}

		msg := &o.messages[count]
		iov := &o.vectors[count]
		control := o.controls[count][:0]
		*msg = mmsghdr{}
		iov.Base = &o.buf[grp.start]
		iov.SetLen(grp.end - grp.start)
		msg.Name, msg.Namelen, msg.Iov = &grp.to.sockaddr[0], sockaddrSize, iov
		msg.SetIovlen(1)

		// One control message sets the source address. It is left out once a send from that address has failed or the
		// peer has gone silent, so that the kernel chooses again.
		if !grp.to.ignoreSource.Load() {
			control = append(control, grp.to.sourceControl...)
		}
		// Another makes the kernel split the group into its datagrams. Its data is their size, in 2 bytes.
		if grp.count > 1 {
			at := len(control)
			control = control[:at+unix.CmsgSpace(2)]
			h := (*unix.Cmsghdr)(unsafe.Pointer(&control[at]))
			h.Level, h.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
			h.SetLen(unix.CmsgLen(2))
			binary.NativeEndian.PutUint16(control[at+unix.CmsgLen(0):], uint16(grp.datagramSize))
		}
		if len(control) > 0 {
			msg.Control = &control[0]
			msg.SetControllen(len(control))
		}

		o.groupOf[count] = i
		count++
	}

	// sendmmsg may send only some of the messages. It returns an error only if the first one fails. The socket is
	// non-blocking, so a raw system call, which bypasses the Go scheduler, is safe.
	for sent, waitedForRoom := 0, false; sent < count; {
		n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG,
			uintptr(sock.fd), uintptr(unsafe.Pointer(&o.messages[sent])), uintptr(count-sent), 0, 0, 0)
		if errno == 0 {
			sent, waitedForRoom = sent+int(n), false
			continue
		}

		// EAGAIN means that the send buffer is full.
		if errno == unix.EAGAIN {
			// If it is still full after the wait, the rest is dropped, because Close and listen wait for this thread.
			if waitedForRoom {
				return errno
			}
			waitedForRoom = true
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(sock.fd), Events: unix.POLLOUT}}, fullBufferWaitMillis)
			continue
		}

		// The kernel has refused this message, so send its datagrams separately and continue with the next.
		if err := o.sendSingly(sock, &o.groups[o.groupOf[sent]], errno); err != nil {
			lastErr = err
		}
		sent++
	}
	return lastErr
}

// sendSingly sends the datagrams of a message that the kernel has refused as a whole.
func (o *outbox) sendSingly(sock *socket, g *gsoGroup, refused error) (lastErr error) {
	// EIO means that the NIC lacks checksum offload.
	if errors.Is(refused, unix.EIO) {
		sock.gso.Store(false)
	}
	for at := g.start; at < g.end; at += g.datagramSize {
		if err := sock.sendOne(o.buf[at:min(at+g.datagramSize, g.end)], g.to); err != nil {
			lastErr = err
		}
	}
	return lastErr
}

// takeLastGroup removes and returns the last group, unless it is the only one. restoreGroup puts it back after the
// others were sent, so that it can keep growing: each GSO message has a fixed cost, however few datagrams it has.
func (o *outbox) takeLastGroup() (g gsoGroup) {
	if last := len(o.groups) - 1; last > 0 {
		g, o.groups = o.groups[last], o.groups[:last]
	}
	return g
}

// restoreGroup moves a group's datagrams to the start of the outbox, which must be empty. It ignores the zero group.
func (o *outbox) restoreGroup(g gsoGroup) {
	if g.count > 0 {
		o.used = copy(o.buf, o.buf[g.start:g.end])
		o.groups = append(o.groups, gsoGroup{g.to, 0, o.used, g.datagramSize, g.count})
	}
}

func (o *outbox) reset() { o.used, o.groups = 0, o.groups[:0] }
