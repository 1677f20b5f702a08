// Package userspace implements WireGuard in user space (https://www.wireguard.com/papers/wireguard.pdf). Each
// queue has one run-to-completion thread per direction, which reads a batch from the kernel, encrypts or decrypts
// it in place and writes it back, so no packet is handed between threads.
//
// The protocol state machine (protocol.go) has no clock, socket or interface of its own, so tests can simulate a
// day instantly. [Device] supplies those.
package userspace

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Options configures a Device.
type Options struct {
	Interface string // name of the TUN interface that New creates
	MTU       int    // initial MTU; the device follows later changes to the interface's MTU
	Queues    int    // threads each way; 0: one
	Log       *slog.Logger
}

// Device is a WireGuard device. It starts without a key or peers; configure it through Handle.
type Device struct {
	o          Options
	protocol   *protocol
	clock      clock
	links      []*link
	handshakes chan handshakeMessage
	poke       chan struct{}
	stop       event
	ended      chan struct{} // closed when the link is gone, or Close was called
	endOnce    sync.Once
	threads    sync.WaitGroup

	listening sync.Mutex   // held while the port changes
	using     sync.RWMutex // held for reading while sockets are used; guards sockets
	sockets   *sockets
}

// handshakeMessage is a handshake or cookie message, whose cryptography is expensive.
type handshakeMessage struct {
	b    []byte
	from origin
}

var handshakeSizes = map[uint32]int{typeInitiation: initiationSize, typeResponse: responseSize, typeCookie: cookieSize}

const (
	// maxHandshakeQueue is the capacity of the handshake queue. Above an eighth of it, senders need a cookie. Kernel
	// WireGuard uses the same limits, since hundreds of peers may initiate at once.
	maxHandshakeQueue = 4096
	// stepEvery is the resolution of session timers.
	stepEvery = 250 * time.Millisecond
)

// New creates the TUN interface and starts the device.
func New(opts Options) (*Device, error) {
	opts.Queues = max(opts.Queues, 1)
	d, err := newDevice(opts)
	if err != nil {
		return nil, err
	}

	if err = d.openLinks(); err == nil {
		err = d.begin()
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func newDevice(opts Options) (*Device, error) {
	d := &Device{
		o:          opts,
		clock:      newClock(),
		handshakes: make(chan handshakeMessage, maxHandshakeQueue),
		poke:       make(chan struct{}, 1),
		ended:      make(chan struct{}),
	}

	d.protocol = newProtocol(opts.Log, time.Now, d.send, func() {
		select {
		case d.poke <- struct{}{}:
		default:
		}
	})
	d.protocol.mtu.Store(int64(opts.MTU))

	var err error
	d.stop, err = newEvent()
	return d, err
}

func (d *Device) openLinks() error {
	for range d.o.Queues {
		l, err := openLink(d.o.Interface, d.o.Queues > 1)
		if err != nil {
			return err
		}
		d.links = append(d.links, l)
	}

	if err := setMTU(d.o.Interface, d.o.MTU); err != nil {
		return fmt.Errorf("set the MTU of %s: %w", d.o.Interface, err)
	}
	return nil
}

// begin starts the threads.
func (d *Device) begin() error {
	if err := d.listen(0, 0); err != nil {
		return err
	}
	for i, l := range d.links {
		d.threads.Go(func() { d.outbound(i, l) })
	}
	d.threads.Go(d.control)
	return nil
}

// Done returns a channel that is closed when the device stops, for example because its interface was deleted.
func (d *Device) Done() <-chan struct{} { return d.ended }

func (d *Device) end() { d.endOnce.Do(func() { close(d.ended) }) }

// Close stops the device and deletes its interface.
func (d *Device) Close() error {
	d.end()
	d.stop.set()
	d.threads.Wait()

	// The port may be changing, so Close waits for listen.
	d.listening.Lock()
	defer d.listening.Unlock()
	d.using.Lock()
	old := d.sockets
	d.sockets = nil
	d.using.Unlock()

	errs := []error{old.close()}
	for _, l := range d.links {
		errs = append(errs, unix.Close(l.fd))
	}
	d.links = nil

	d.protocol.mu.Lock()
	defer d.protocol.mu.Unlock()
	if err := d.protocol.setPrivate(Key{}); err != nil {
		errs = append(errs, err)
	}
	return errors.Join(append(errs, d.stop.close())...)
}

func (d *Device) now() time.Duration { return d.clock.now() }

// control processes handshakes and timers.
func (d *Device) control() {
	tick := time.NewTicker(stepEvery)
	defer tick.Stop()

	for {
		select {
		case <-d.ended:
			return
		case m := <-d.handshakes:
			d.receive(m)
			continue
		case <-d.poke:
		case <-tick.C:
			d.clock.wake()
			d.unfragment()
			if mtu, err := mtuOf(d.o.Interface); err == nil && d.protocol.mtu.Swap(int64(mtu)) != int64(mtu) {
				d.o.Log.Info(fmt.Sprintf("MTU updated: %d", mtu), "interface", d.o.Interface)
			}
		}

		// Queued handshake messages are handled before step initiates more handshakes.
		for range len(d.handshakes) {
			d.receive(<-d.handshakes)
		}
		d.protocol.step(d.now())
	}
}

// unfragment disables fragmentation again after an oversized packet has enabled it, so that path MTUs can be
// measured.
func (d *Device) unfragment() {
	d.using.RLock()
	defer d.using.RUnlock()

	if d.sockets == nil {
		return
	}
	for _, pair := range d.sockets.pairs {
		for _, s := range pair {
			if s != nil && s.frag.Load() {
				if err := s.fragment(false); err != nil {
					d.o.Log.Debug("cannot disable fragmentation", "err", err)
				}
			}
		}
	}
}

func (d *Device) receive(m handshakeMessage) {
	d.protocol.receive(d.now(), m.b, m.from, len(d.handshakes) > maxHandshakeQueue/8)
}

// send sends one datagram for the state machine, without batching, on a socket of the first queue.
func (d *Device) send(to *endpoint, msg []byte) {
	d.using.RLock()
	defer d.using.RUnlock()

	if d.sockets == nil {
		return
	}
	for _, s := range d.sockets.pairs[0] {
		if s != nil && s.ip6 == to.ip6() {
			if err := s.sendOne(msg, to); err != nil {
				d.o.Log.Debug("send", "endpoint", to.addrPort().String(), "err", err)
			}
		}
	}
}
