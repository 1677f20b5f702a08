package forwarder

import (
	"errors"
	"sync"
	"syscall"
)

// A sharedBuffer holds the result of one read. Beyond that length, it still has the data of other clients.
type sharedBuffer = [maxDatagram]byte

// sharedBuffers serves UDP replies and TCP streams. Most of them are idle, so each borrows a buffer only while it has
// data to forward.
var sharedBuffers = sync.Pool{New: func() any { return new(sharedBuffer) }}

// newReceiveFunc returns a function that waits for data on a socket without holding a buffer, and then reads it.
// Unless that function fails, its caller must send only buf[:n], and then return buf to sharedBuffers. At the end of a
// stream, n is 0.
func newReceiveFunc(socket syscall.Conn) func() (buf *sharedBuffer, n int, err error) {
	// The callback and its results are created once, because they would otherwise cost allocations for each read.
	var buf *sharedBuffer
	var n int
	var readErr error
	tryRead := func(fd uintptr) (done bool) {
		buf = sharedBuffers.Get().(*sharedBuffer)
		n, readErr = syscall.Read(int(fd), buf[:])
		if readErr != nil {
			sharedBuffers.Put(buf)
			buf = nil
		}
		return !errors.Is(readErr, syscall.EAGAIN)
	}

	raw, rawErr := socket.SyscallConn()
	return func() (*sharedBuffer, int, error) {
		if rawErr != nil {
			return nil, 0, rawErr
		}
		if err := raw.Read(tryRead); err != nil {
			return nil, 0, err
		}

		// An idle connection must not keep a reference, or the buffer could never be garbage collected.
		filled := buf
		buf = nil
		return filled, n, readErr
	}
}
