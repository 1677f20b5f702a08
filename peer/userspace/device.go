// Package userspace implements WireGuard in user space (https://www.wireguard.com/papers/wireguard.pdf). Each
// queue has one run-to-completion thread per direction, which reads a batch from the kernel, encrypts or decrypts
// it in place and writes it back, so no packet is handed between threads.
//
// The protocol state machine (protocol*.go) has no clock, socket or interface of its own, so tests can simulate a
// day instantly. [Device] supplies those. Only cookies age by Go's clock, because wireguard-go computes them.
package userspace

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/wait"
)

// Options configures a Device.
type Options struct {
	Interface string // name of the TUN interface that New creates
	MTU       int    // initial MTU; the device follows later changes to the interface's MTU
	Queues    int    // threads per direction; 0: one
	Log       *slog.Logger
}

// Device is a WireGuard device. It starts without a key or peers; configure it through Handle.
type Device struct {
	opts           Options
	protocol       *protocol
	clock          clock
	tunQueues      []*tunQueue
	handshakeQueue chan handshakeMessage
	timerRequests  chan struct{}
	stopEvent      event
	done           chan struct{} // closed when the interface is gone, or Close was called
	doneOnce       sync.Once
	threads        sync.WaitGroup

	listenMu  sync.Mutex   // held while the port changes
	socketsMu sync.RWMutex // held for reading while sockets are used; guards sockets
	sockets   *sockets
}

// handshakeMessage is a handshake or cookie message, whose cryptography is expensive.
type handshakeMessage struct {
	msg  []byte
	from origin
}

var handshakeSizes = map[uint32]int{typeInitiation: initiationSize, typeResponse: responseSize, typeCookie: cookieSize}

const (
	// maxHandshakeQueue is the capacity of the handshake queue. Above an eighth of it, senders need a cookie. Kernel
	// WireGuard uses the same limits, since hundreds of peers may initiate at once.
	maxHandshakeQueue = 4096
	// timerInterval is the resolution of session timers.
	timerInterval = 250 * time.Millisecond
)

// New creates the TUN interface and starts the device.
func New(opts Options) (*Device, error) {
	opts.Queues = max(opts.Queues, 1)
	d, err := newDevice(opts)
	if err != nil {
		return nil, err
	}

	if err = d.openTUNQueues(); err == nil {
		err = d.startThreads()
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// newDevice returns a device that has no TUN queues, sockets or threads yet.
func newDevice(opts Options) (*Device, error) {
	d := &Device{
		opts:           opts,
		clock:          newClock(),
		handshakeQueue: make(chan handshakeMessage, maxHandshakeQueue),
		timerRequests:  make(chan struct{}, 1),
		done:           make(chan struct{}),
	}

	// The data path calls this function to request a run of the timers, so it must not block.
	d.protocol = newProtocol(opts.Log, time.Now, d.sendDatagram, func() { wait.Signal(d.timerRequests) })
	d.protocol.mtu.Store(int64(opts.MTU))

	var err error
	d.stopEvent, err = newEvent()
	return d, err
}

func (d *Device) openTUNQueues() error {
	for range d.opts.Queues {
		l, err := openTUNQueue(d.opts.Interface, d.opts.Queues > 1)
		if err != nil {
			return err
		}
		d.tunQueues = append(d.tunQueues, l)
	}

	if err := setMTU(d.opts.Interface, d.opts.MTU); err != nil {
		return fmt.Errorf("set the MTU of %s: %w", d.opts.Interface, err)
	}
	return nil
}

// startThreads starts the device on a random port, which the first configuration replaces.
func (d *Device) startThreads() error {
	if err := d.listen(0, 0); err != nil {
		return err
	}
	for i, l := range d.tunQueues {
		d.threads.Go(func() { d.runOutbound(i, l) })
	}
	d.threads.Go(d.runControl)
	return nil
}

// Done returns a channel that is closed when the device stops, for example because its interface was deleted.
func (d *Device) Done() <-chan struct{} { return d.done }

func (d *Device) markDone() { d.doneOnce.Do(func() { close(d.done) }) }

// Close stops the device and deletes its interface.
func (d *Device) Close() error {
	// The threads use the descriptors directly, so they must have exited before those are closed.
	d.markDone()
	d.stopEvent.signal()
	d.threads.Wait()

	// The port may be changing, so Close waits for listen. Closing the sockets then stops the inbound threads.
	d.listenMu.Lock()
	defer d.listenMu.Unlock()
	d.socketsMu.Lock()
	old := d.sockets
	d.sockets = nil
	d.socketsMu.Unlock()

	errs := []error{old.close()}
	// The kernel deletes the interface when its last queue is closed.
	for _, l := range d.tunQueues {
		errs = append(errs, unix.Close(l.fd))
	}
	d.tunQueues = nil

	// Removing the private key also discards all sessions.
	d.protocol.mu.Lock()
	defer d.protocol.mu.Unlock()
	if err := d.protocol.setPrivateKey(Key{}); err != nil {
		errs = append(errs, err)
	}
	return errors.Join(append(errs, d.stopEvent.close())...)
}

func (d *Device) now() time.Duration { return d.clock.now() }

// runControl handles queued handshake messages and runs the protocol's timers, until the device stops. Their
// cryptography is expensive, so it stays off the threads that carry packets.
func (d *Device) runControl() {
	tick := time.NewTicker(timerInterval)
	defer tick.Stop()

	for {
		select {
		case <-d.done:
			return
		case m := <-d.handshakeQueue:
			d.handleHandshake(m)
			// The timers visit every peer, so they do not run after each message.
			continue
		case <-d.timerRequests:
		case <-tick.C:
			d.clock.accountForSuspend()
			d.disableFragmentation()
			d.updateMTU()
		}

		// Handle the queued messages before the timers initiate more handshakes, because they may make those
		// unnecessary.
		for range len(d.handshakeQueue) {
			d.handleHandshake(<-d.handshakeQueue)
		}
		d.protocol.runTimers(d.now())
	}
}

// updateMTU follows changes of the interface's MTU, which others make through netlink. The protocol needs it to limit
// the padding of packets.
func (d *Device) updateMTU() {
	mtu, err := mtuOf(d.opts.Interface)
	if err != nil {
		return
	}
	if old := d.protocol.mtu.Swap(int64(mtu)); old != int64(mtu) {
		d.opts.Log.Info(fmt.Sprintf("MTU updated: %d", mtu), "interface", d.opts.Interface)
	}
}

// disableFragmentation disables fragmentation again after an oversized packet has enabled it, so that path MTUs can be
// measured.
func (d *Device) disableFragmentation() {
	d.socketsMu.RLock()
	defer d.socketsMu.RUnlock()

	if d.sockets == nil {
		return
	}
	for _, pair := range d.sockets.pairs {
		for _, s := range pair {
			if s != nil && s.mayFragment.Load() {
				if err := s.setFragmentation(false); err != nil {
					d.opts.Log.Debug("cannot disable fragmentation", "err", err)
				}
			}
		}
	}
}

func (d *Device) handleHandshake(m handshakeMessage) {
	d.protocol.handleMessage(d.now(), m.msg, m.from, len(d.handshakeQueue) > maxHandshakeQueue/8)
}

// sendDatagram sends one datagram for the state machine, without batching, on a socket of the first queue.
func (d *Device) sendDatagram(to *endpoint, msg []byte) {
	d.socketsMu.RLock()
	defer d.socketsMu.RUnlock()

	if d.sockets == nil {
		return
	}
	for _, s := range d.sockets.pairs[0] {
		if s != nil && s.ip6 == to.isIPv6() {
			if err := s.sendOne(msg, to); err != nil {
				d.opts.Log.Debug("send", "endpoint", to.addrPort().String(), "err", err)
			}
		}
	}
}
