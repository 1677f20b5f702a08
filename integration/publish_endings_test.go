package integration

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/internal/netlab"
	"weft/internal/sockfd"
)

// However a TCP connection ends, its peers must see the same bytes and the same kind of end through a published port or
// an import as they do directly. A proxy has buffers and acknowledges data itself, so the tables leave these open:
//
//   - How much of the data that a peer had not yet delivered arrives before its reset.
//   - Which write to a closed peer is the first to fail.
//   - Whether a reset after a half-close shows before the next write.

// An ending is a script for the two peers of a connection. It runs with a as the client and as the server, and both
// before and after the forwarder has begun to splice. want lists what the peers observe.
type ending struct {
	name string
	run  func(a, b *tcpPeer)
	want string
}

var quickEndings = []ending{
	{"closes", func(a, b *tcpPeer) {
		a.write(1000)
		a.Close()
		b.readToEnd()
	}, "1000 bytes, EOF"},
	{"closes without data", func(a, b *tcpPeer) {
		a.Close()
		b.readToEnd()
	}, "0 bytes, EOF"},
	{"half-closes and gets a reply", func(a, b *tcpPeer) {
		a.write(1000)
		a.CloseWrite()
		b.readToEnd()
		go func() {
			b.write(200_000)
			b.Close()
		}()
		a.readToEnd()
	}, "1000 bytes, EOF, 200000 bytes, EOF"},
	{"half-closes together with its peer", func(a, b *tcpPeer) {
		a.write(10)
		b.write(20)
		a.CloseWrite()
		b.CloseWrite()
		a.readToEnd()
		b.readToEnd()
	}, "20 bytes, EOF, 10 bytes, EOF"},
	{"resets", func(a, b *tcpPeer) {
		a.reset()
		b.readToEnd()
	}, "0 bytes, reset"},
	{"resets after data", func(a, b *tcpPeer) {
		a.deliver(1000)
		a.reset()
		b.readToEnd()
	}, "1000 bytes, reset"},
	{"resets after its peer's half-close", func(a, b *tcpPeer) {
		b.CloseWrite()
		a.readToEnd()
		a.deliver(1000)
		a.reset()
		b.readToEnd()
	}, "0 bytes, EOF, 1000 bytes, reset"},
	{"resets after its own half-close", func(a, b *tcpPeer) {
		a.write(10)
		a.CloseWrite()
		b.readToEnd()
		a.reset()
		b.upload()
	}, "10 bytes, EOF, the upload fails"},
	{"closes with unread data", func(a, b *tcpPeer) {
		b.write(10)
		a.read(1)
		a.deliver(1000)
		a.Close()
		b.readToEnd()
	}, "1000 bytes, reset"},
	{"closes and is written to", func(a, b *tcpPeer) {
		a.write(10)
		a.Close()
		b.readToEnd()
		b.upload()
	}, "10 bytes, EOF, the upload fails"},
	{"answers an upload early", func(a, b *tcpPeer) {
		b.fillBuffers()
		a.read(4096)
		a.deliver(100)
		a.Close()
		b.upload()
		b.read(100)
	}, "the upload fails"},
	{"resets a peer that writes and reads", func(a, b *tcpPeer) {
		var peer sync.WaitGroup
		var writeErr, readErr error
		peer.Go(func() { writeErr = b.upload() })
		peer.Go(func() {
			b.read(100)
			_, readErr = io.Copy(io.Discard, b)
		})
		a.read(300_000)
		a.deliver(100)
		a.reset()
		peer.Wait()
		// The kernel reports the reset to only one of the two calls.
		b.note(nameOfEnd(errors.Join(writeErr, readErr)))
	}, "the upload fails, reset"},
	{"resets once a slow reader has all", func(a, b *tcpPeer) {
		go func() {
			a.deliver(500_000)
			a.reset()
		}()
		b.readToEnd()
	}, "500000 bytes, reset"},
	{"resets at a closed window", func(a, b *tcpPeer) {
		a.fillBuffers()
		a.reset()
		_, err := io.Copy(io.Discard, b)
		b.note(nameOfEnd(err))
	}, "reset"},
}

// These pauses are the subject of their rows: each outlasts one of the forwarder's timers.
const (
	beyondLastAnswer = 7 * time.Second
	beyondKeepAlive  = 25 * time.Second
)

var slowEndings = []ending{
	{"half-closes and waits long", func(a, b *tcpPeer) {
		a.CloseWrite()
		time.Sleep(beyondKeepAlive)
		b.write(10)
		b.Close()
		a.readToEnd()
	}, "10 bytes, EOF"},
	{"closes before a stalled reader", func(a, b *tcpPeer) {
		go func() {
			a.write(500_000)
			a.Close()
		}()
		time.Sleep(beyondLastAnswer)
		b.readToEnd()
	}, "500000 bytes, EOF"},
	{"vanishes before a stalled reader", func(a, b *tcpPeer) {
		go func() {
			a.write(500_000)
			a.vanish()
		}()
		time.Sleep(beyondKeepAlive)
		b.readToEnd()
	}, "500000 bytes, EOF"},
	{"resets once a stalled reader has all", func(a, b *tcpPeer) {
		go func() {
			a.deliver(500_000)
			a.reset()
		}()
		time.Sleep(beyondLastAnswer)
		b.readToEnd()
	}, "500000 bytes, reset"},
	{"resets a writer that never reads", func(a, b *tcpPeer) {
		a.fillBuffers()
		b.fillBuffers()
		a.reset()
		b.upload()
	}, "the upload fails"},
	{"vanishes from a peer that never closes", func(a, b *tcpPeer) {
		b.staysOpen = true
		a.write(10)
		a.vanish()
		b.readToEnd()
	}, "10 bytes, EOF"},
}

// TestPublishSlowEndings covers the endings that depend on timers. TestPublishAcrossOutages covers the others.
//
//weft:stage failures
func TestPublishSlowEndings(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	checkEndings(t, hs[0], hs[1], slowEndings)
}

// checkEndings runs each ending over a direct connection, which shows that the table is right, and through ports of the
// gateway. Its forwarder must then hold none of those connections.
func checkEndings(t *testing.T, gateway, other *netlab.Host, endings []ending) {
	t.Helper()
	paths := newEndingPaths(t, gateway, other)

	// The rows run concurrently, because many of them wait.
	var rows sync.WaitGroup
	defer rows.Wait()
	for _, path := range paths {
		for _, row := range endings {
			for _, role := range []string{"client", "server"} {
				for _, warmUp := range []int{1, beyondSplice} {
					a, b := path.connect(t, warmUp)
					if role == "server" {
						a, b = b, a
					}
					rows.Go(func() {
						if got := row.observe(a, b); got != row.want {
							t.Errorf("%s, after %d bytes: the %s %s: got %q, want %q",
								path.name, warmUp, role, row.name, got, row.want)
						}
					})
				}
			}
		}
	}
	rows.Wait()

	// Each forwarded connection has one socket in the host's namespace. Its port is one of newEndingPaths.
	const list = "ss -Htnp 'sport >= :7001 and sport <= :7002 or dport >= :7003 and dport <= :7004'"
	eventually(t, time.Minute, "the forwarder has closed all connections", func() error {
		var held []string
		for line := range strings.Lines(sh(t, gateway, list)) {
			if strings.Contains(line, `"weft"`) {
				held = append(held, line)
			}
		}
		if len(held) > 0 {
			return errText(strings.Join(held, ""))
		}
		return nil
	})
}

func (e ending) observe(a, b *tcpPeer) string {
	e.run(a, b)
	a.Close()
	if !b.staysOpen {
		b.Close()
	}

	a.seen.mu.Lock()
	defer a.seen.mu.Unlock()
	return strings.Join(a.seen.list, ", ")
}

// An endingPath leads from a client to a server.
type endingPath struct {
	name   string
	client doer
	to     string
	server *net.TCPListener
}

// smallBuffers fixes the size of a socket's buffers, so that windows close early, and alike on all paths.
var smallBuffers = sockfd.Control(func(fd int) error {
	return errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 64<<10),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 64<<10))
})

func newEndingPaths(t *testing.T, gateway, other *netlab.Host) []endingPath {
	t.Helper()
	listen := func(at doer, port string) *net.TCPListener {
		config := net.ListenConfig{Control: smallBuffers, KeepAlive: -1}
		config.SetMultipathTCP(false)
		var l net.Listener
		err := at.Do(func() (err error) { l, err = config.Listen(t.Context(), "tcp4", ":"+port); return err })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		return l.(*net.TCPListener)
	}

	near, far := attachWorkload(t, gateway, "near"), attachWorkload(t, other, "far")
	resolves(t, gateway, 20*time.Second, "far.weft.local", far.addr)
	do(t, gateway, "expose", "--publish", "7001:near:80", "--publish", "7002:far:80")
	loopback := do(t, gateway, "expose", "--import", "loopback:80:127.0.0.1:7003")
	lan := do(t, gateway, "expose", "--import", "lan:80:"+other.Addr().String()+":7004")
	t.Cleanup(func() {
		do(t, gateway, "hide", "--publish", "7001", "--publish", "7002", "--import", "loopback", "--import", "lan")
		do(t, gateway, "detach", near.container)
	})

	front := gateway.Addr().String()
	return []endingPath{
		{"direct", near, far.addr + ":81", listen(far, "81")},
		{"published", other, front + ":7001", listen(near, "80")},
		{"published from another host", gateway, "127.0.0.1:7002", listen(far, "80")},
		{"imported for another host", far, loopback + ":80", listen(gateway, "7003")},
		{"imported from another host", near, lan + ":80", listen(other, "7004")},
	}
}

// connect returns the peers of a connection that has carried warmUp bytes in each direction.
func (p endingPath) connect(t *testing.T, warmUp int) (client, server *tcpPeer) {
	t.Helper()
	limit := stretched(time.Minute)
	seen := &observations{}
	newPeer := func(conn net.Conn, err error) *tcpPeer {
		if err != nil {
			t.Fatalf("%s: %v", p.name, err)
		}
		t.Cleanup(func() { conn.Close() })
		peer := &tcpPeer{TCPConn: conn.(*net.TCPConn), seen: seen, deadline: time.Now().Add(limit)}
		peer.SetDeadline(peer.deadline)
		return peer
	}

	dialer := net.Dialer{Control: smallBuffers, KeepAlive: -1, Timeout: limit}
	var dialed net.Conn
	err := p.client.Do(func() (err error) { dialed, err = dialer.Dial("tcp4", p.to); return err })
	client = newPeer(dialed, err)
	p.server.SetDeadline(time.Now().Add(limit))
	server = newPeer(p.server.Accept())

	var sending sync.WaitGroup
	sending.Go(func() { client.write(warmUp) })
	sending.Go(func() { server.write(warmUp) })
	server.read(warmUp)
	client.read(warmUp)
	sending.Wait()
	return client, server
}

// beyondSplice is more data than the forwarder copies before it splices.
const beyondSplice = 1_200_000

// streamData is what each write of a tcpPeer begins with, and each read expects.
var streamData = sync.OnceValue(func() []byte {
	data := make([]byte, beyondSplice)
	rand.NewChaCha8([32]byte{}).Read(data)
	return data
})

// observations are what both peers of a connection have seen.
type observations struct {
	mu   sync.Mutex // guards the field below
	list []string
}

// A tcpPeer is a client or a server. Its steps note what they observe, or else only their failures.
type tcpPeer struct {
	*net.TCPConn
	seen      *observations
	deadline  time.Time
	staysOpen bool // after its script
}

func (p *tcpPeer) note(text string) {
	p.seen.mu.Lock()
	defer p.seen.mu.Unlock()
	p.seen.list = append(p.seen.list, text)
}

func (p *tcpPeer) noteFailure(err error) {
	if err != nil {
		p.note(err.Error())
	}
}

func (p *tcpPeer) write(size int) {
	_, err := p.Write(streamData()[:size])
	p.noteFailure(err)
}

// deliver writes, and waits until the data is acknowledged, so that a reset does not discard it.
func (p *tcpPeer) deliver(size int) {
	p.write(size)
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for now := range tick.C {
		var queued int
		err := sockfd.Do(p, func(fd int) (err error) { queued, err = unix.IoctlGetInt(fd, unix.SIOCOUTQ); return err })
		if err != nil || queued == 0 || now.After(p.deadline) {
			p.noteFailure(err)
			return
		}
	}
}

// fillBuffers writes until the path takes no more. If a busy machine makes it stop early, the row is only less strict.
func (p *tcpPeer) fillBuffers() {
	defer p.SetWriteDeadline(p.deadline)
	for {
		p.SetWriteDeadline(time.Now().Add(500 * time.Millisecond))
		if _, err := p.Write(streamData()[:64<<10]); os.IsTimeout(err) {
			return
		} else if err != nil {
			p.noteFailure(err)
			return
		}
	}
}

// upload writes until that fails.
func (p *tcpPeer) upload() (err error) {
	for err == nil {
		_, err = p.Write(streamData())
	}
	if errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		p.note("the upload fails")
	} else {
		p.noteFailure(err)
	}
	return err
}

func (p *tcpPeer) read(size int) {
	got := make([]byte, size)
	if n, err := io.ReadFull(p, got); err != nil {
		p.note(fmt.Sprintf("only %d of %d bytes: %v", n, size, err))
	} else if !bytes.HasPrefix(streamData(), got) {
		p.note("other bytes")
	}
}

func (p *tcpPeer) readToEnd() {
	got, err := io.ReadAll(p)
	if !bytes.HasPrefix(streamData(), got) {
		p.note("other bytes")
	}
	p.note(fmt.Sprintf("%d bytes, %s", len(got), nameOfEnd(err)))
}

func nameOfEnd(err error) string {
	switch {
	case err == nil:
		return "EOF"
	case errors.Is(err, syscall.ECONNRESET):
		return "reset"
	}
	return err.Error()
}

func (p *tcpPeer) reset() {
	p.noteFailure(p.SetLinger(0))
	p.Close()
}

// vanish closes normally, but lets the kernel forget the connection a second after its FIN has been acknowledged.
func (p *tcpPeer) vanish() {
	err := sockfd.Do(p, func(fd int) error { return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_LINGER2, 1) })
	p.noteFailure(err)
	p.Close()
}
