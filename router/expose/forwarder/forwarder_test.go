package forwarder

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/fakecore"
	"weft/dev/testenv"
	"weft/host"
	"weft/internal/wait"
)

// TestMain also acts as `weft forwarder`.
func TestMain(m *testing.M) {
	if len(os.Args) != 3 || os.Args[1] != "forwarder" {
		os.Exit(m.Run())
	}
	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	if err := Serve(ctx, os.NewFile(3, "control socket"), os.Args[2], "1.2.3"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// portHost has what outlasts a router: a run directory, a namespace with an interface, and an echo server in it. All
// sockets are on the namespace's loopback interface, except the server of an import.
type portHost struct {
	t       *testing.T
	runDir  string
	ns      *host.Namespace
	backend atomic.Pointer[netip.AddrPort]
	log     sharedLog // of all routers
}

type sharedLog struct {
	mu   sync.Mutex // guards the field below
	text []byte
}

func (l *sharedLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, line...)
	return len(line), nil
}

func (l *sharedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}

var webPort = Spec{Namespace: PublishNamespace, Listen: "8080", TargetName: "web", TargetPort: 80}

func newPortHost(t *testing.T) *portHost {
	testenv.NeedRoot(t)
	t.Parallel()
	// The name of a test could make the path of a socket too long.
	runDir, err := os.MkdirTemp("", "weft")
	h := &portHost{t: t, runDir: runDir}
	h.must(err)
	h.ns, err = host.NewNamespace()
	h.must(err)
	t.Cleanup(func() {
		if err := StopAll(runDir, slog.New(slog.DiscardHandler)); err != nil {
			t.Error(err)
		}
		h.ns.Close()
		os.RemoveAll(runDir)
	})

	h.ip("link set lo up", "link add mesh type veth peer name bridge0", "link set mesh up", "link set bridge0 up")
	server, err := h.ns.Listen(t.Context(), "80")
	h.must(err)
	t.Cleanup(func() { server.Close() })
	go serveEcho(server)
	h.backend.Store(new(netip.MustParseAddrPort("127.0.0.1:80")))
	return h
}

func serveEcho(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			io.Copy(conn, conn)
		}()
	}
}

func (h *portHost) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// ip runs commands of ip(8) in the namespace.
func (h *portHost) ip(commands ...string) {
	h.t.Helper()
	cmd := exec.Command("nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), h.ns.FD()), "ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n"))
	if out, err := cmd.CombinedOutput(); err != nil {
		h.t.Fatalf("%v: %s", err, out)
	}
}

func (h *portHost) hasLogged(text string) bool { return strings.Contains(h.log.String(), text) }

func (h *portHost) newRouter(command ...string) *Client {
	opts := Options{Command: command, RunDir: h.runDir, Log: slog.New(slog.NewTextHandler(&h.log, nil))}
	opts.Loops = new(fakecore.Loops)
	router := NewClient(opts, func(Spec) BackendList {
		return BackendList{ByRank: [][]netip.AddrPort{{*h.backend.Load()}}, Replicas: []string{"web"}}
	})
	h.t.Cleanup(router.Stop)
	return router
}

// startRouter resumes and opens these ports, with a forwarder in its own process.
func (h *portHost) startRouter(wanted ...Spec) *Client {
	h.t.Helper()
	router := h.newRouter("weft", "forwarder")
	router.Adopt(func(spec Spec, _ int) *host.Namespace {
		if slices.Contains(wanted, spec) {
			return h.ns
		}
		return nil
	})
	for _, spec := range wanted {
		if !router.IsOpen(spec) {
			h.open(router, spec)
		}
	}
	h.must(router.Update())
	return router
}

func (h *portHost) open(router *Client, spec Spec) {
	h.t.Helper()
	var socket io.Closer
	var err error
	if spec.UDP {
		socket, err = h.ns.ListenUDP(h.t.Context(), net.ListenConfig{Control: ReportDestinations}, spec.Listen)
	} else {
		socket, err = h.ns.Listen(h.t.Context(), spec.Listen)
	}
	h.must(err)
	h.must(router.Add(spec, h.ns, socket))
}

func (h *portHost) dial(ctx context.Context, spec Spec) (net.Conn, error) {
	conn, err := h.ns.Dial(ctx, netip.MustParseAddrPort("127.0.0.1:"+spec.Listen))
	if err == nil {
		h.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

// connect returns a connection that has reached the server.
func (h *portHost) connect(spec Spec) net.Conn {
	h.t.Helper()
	conn, err := h.dial(h.t.Context(), spec)
	h.must(err)
	h.must(echo(conn))
	return conn
}

func echo(conn net.Conn) error {
	conn.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := conn.Write([]byte{1}); err != nil {
		return err
	}
	_, err := conn.Read([]byte{0})
	return err
}

// expectClosed fails if the connection stays open, or only hangs.
func (h *portHost) expectClosed(conn net.Conn) {
	h.t.Helper()
	conn.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := conn.Read([]byte{0}); err == nil || os.IsTimeout(err) {
		h.t.Errorf("the connection is still open: %v", err)
	}
}

func (h *portHost) await(what string, holds func() bool) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), 30*time.Second)
	defer cancel()
	for range wait.Poll(ctx, 10*time.Millisecond) {
		if holds() {
			return
		}
	}
	h.t.Fatalf("timeout until %s", what)
}

func (h *portHost) awaitExit(pid int) {
	h.t.Helper()
	h.await("the forwarder exits", func() bool { return syscall.Kill(pid, 0) != nil })
}

func TestRetiredForwarder(t *testing.T) {
	h := newPortHost(t)
	hidden, unwanted := webPort, webPort
	hidden.Listen, unwanted.Listen = "8081", "8082"
	first := h.startRouter(webPort, hidden, unwanted)
	pid := first.own.pid
	keptConn, hiddenConn, unwantedConn := h.connect(webPort), h.connect(hidden), h.connect(unwanted)
	if info, err := os.Stat(first.own.socket); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("other users may reach the forwarder: %v, %v", info, err)
	}

	// The next router can bind the ports, and closes the connections of those that it does not have.
	first.Leave()
	second := h.startRouter(webPort, hidden)
	h.expectClosed(unwantedConn)
	h.must(echo(hiddenConn))
	second.KeepOnly(map[Spec]bool{webPort: true})
	h.expectClosed(hiddenConn)
	h.must(echo(keptConn))

	h.connect(webPort)
	second.checkRetired()
	if got, want := fmt.Sprint(*second.retiredStatus.Load()), fmt.Sprintf("[{%d 1.2.3 1}]", pid); got != want {
		t.Errorf("the retired forwarders are %s, want %s", got, want)
	}
	socket := int(second.ports[webPort].socket)
	if _, _, err := second.retired[0].call(message{Op: opPort, Port: hidden}, h.ns.FD(), socket); err == nil {
		t.Error("a retired forwarder takes a port")
	}

	keptConn.Close()
	h.awaitExit(pid)
	second.checkRetired()
	if got := *second.retiredStatus.Load(); len(got) > 0 || h.hasLogged("WARN") {
		t.Errorf("after a normal exit, the retired forwarders are %v, and the log is:\n%s", got, &h.log)
	}
}

func TestStopEndsAllForwarders(t *testing.T) {
	for _, withRouter := range []bool{true, false} {
		t.Run(fmt.Sprint("router=", withRouter), func(t *testing.T) {
			h := newPortHost(t)
			first := h.startRouter(webPort)
			older := h.connect(webPort)
			first.Leave()
			second := h.startRouter(webPort)
			newer := h.connect(webPort)

			if withRouter {
				second.Stop()
			} else {
				second.Leave()
				h.must(StopAll(h.runDir, second.log))
			}
			h.expectClosed(older)
			h.expectClosed(newer)
			h.awaitExit(first.own.pid)
			h.awaitExit(second.own.pid)
		})
	}
}

// A stream that a signal cuts must not look complete.
func TestTerminatedForwarderResets(t *testing.T) {
	h := newPortHost(t)
	router := h.startRouter(webPort)
	conn := h.connect(webPort)

	h.must(syscall.Kill(router.own.pid, syscall.SIGTERM))
	if _, err := conn.Read([]byte{0}); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client gets %v, want a reset", err)
	}
}

func TestCountConnections(t *testing.T) {
	h := newPortHost(t)
	count := func() (int, error) { return CountConnections(h.runDir, slog.New(slog.DiscardHandler)) }
	awaitCount := func(want int) {
		t.Helper()
		h.await(fmt.Sprint("the count is ", want), func() bool {
			open, err := count()
			return open == want && err == nil
		})
	}
	awaitCount(0)

	first := h.startRouter(webPort)
	conns := []net.Conn{h.connect(webPort), h.connect(webPort)}
	first.Leave()
	second := h.startRouter(webPort)
	conns = append(conns, h.connect(webPort))

	// The forwarders answer only the router, but must not be killed for that.
	if _, err := count(); !os.IsTimeout(err) {
		t.Errorf("beside a router, the count fails with %v, want a timeout", err)
	}
	second.Leave()
	awaitCount(3)
	for _, conn := range conns {
		h.must(echo(conn))
	}

	// The socket of a crashed forwarder stays, so that the next router logs the loss.
	h.must(syscall.Kill(first.own.pid, syscall.SIGKILL))
	awaitCount(1)
	h.startRouter(webPort)
	if !h.hasLogged("lost a forwarder") {
		t.Errorf("the log lacks the crash:\n%s", &h.log)
	}
}

// The test acts as Client.Run would if it were quick enough to handle each signal.
func TestOpeningPortsTakesLinearTime(t *testing.T) {
	const ports = 50
	h := newPortHost(t)
	router := h.newRouter()
	lookups := 0
	router.backends = func(Spec) BackendList {
		lookups++
		return BackendList{}
	}

	updates := 0
	for i := range ports {
		spec := webPort
		spec.Listen = fmt.Sprint(8000 + i)
		h.open(router, spec)
		select {
		case <-router.updateDue:
			updates++
			h.must(router.Update())
		default:
		}
	}
	if updates == 0 || lookups > 2*ports {
		t.Errorf("%d ports cause %d updates, and %d lookups of backends", ports, updates, lookups)
	}
}

func TestRetiredForwardersAreLimited(t *testing.T) {
	h := newPortHost(t)
	var conns []net.Conn
	for range maxRetired + 1 {
		router := h.startRouter(webPort)
		conns = append(conns, h.connect(webPort))
		router.Leave()
	}

	router := h.startRouter(webPort)
	h.expectClosed(conns[0])
	for _, conn := range conns[1:] {
		h.must(echo(conn))
	}
	if got := *router.retiredStatus.Load(); len(got) != maxRetired || !h.hasLogged("too many retired forwarders") {
		t.Errorf("the retired forwarders are %v, and the log is:\n%s", got, &h.log)
	}
}

// A router of 0.14.0 knows no forwarders, and replaces their interfaces.
func TestDisconnectedForwarderExits(t *testing.T) {
	h := newPortHost(t)
	router := h.startRouter(webPort)
	conn := h.connect(webPort)
	router.Leave()

	h.ip("link del mesh")
	h.expectClosed(conn)
	h.awaitExit(router.own.pid)
}

// The namespace outlasts an idle forwarder, as it does if an older one has a connection. It must not refuse clients.
func TestImportsWaitForNextRouter(t *testing.T) {
	h := newPortHost(t)
	tcpServer := localListener(t)
	go serveEcho(tcpServer)
	udpServer, err := net.ListenPacket("udp", "127.0.0.1:0")
	h.must(err)
	defer udpServer.Close()
	tcp := Spec{Namespace: "import:db", Listen: "5432", TargetName: tcpServer.Addr().String()}
	udp := tcp
	udp.TargetName, udp.UDP = udpServer.LocalAddr().String(), true
	h.startRouter(tcp, udp).Leave()

	// A forwarder answers only once it has retired.
	links, err := dialRetired(h.runDir, slog.Default())
	if len(links) != 1 {
		t.Fatalf("%d forwarders remain: %v", len(links), err)
	}
	_, _, err = links[0].call(message{Op: opPing})
	h.must(err)
	links[0].disconnect()

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := h.dial(ctx, tcp); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("without a router, a client gets %v", err)
	}
	client, err := h.ns.DialUDP(netip.MustParseAddrPort("127.0.0.1:5432"))
	h.must(err)
	defer client.Close()
	_, err = client.Write([]byte("waiting"))
	h.must(err)

	h.startRouter(tcp, udp)
	h.connect(tcp)
	udpServer.SetDeadline(time.Now().Add(30 * time.Second))
	_, _, err = udpServer.ReadFrom(make([]byte, 10))
	h.must(err)
	h.awaitExit(links[0].pid)
}

func TestFailedForwarderIsReplaced(t *testing.T) {
	for name, signal := range map[string]syscall.Signal{"crash": syscall.SIGKILL, "hang": syscall.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			if signal == syscall.SIGSTOP {
				testenv.Slow(t)
			}
			h := newPortHost(t)
			router := h.startRouter(webPort)
			failed, lost := router.own, h.connect(webPort)
			h.must(syscall.Kill(failed.pid, signal))
			h.await("the signal has arrived", func() bool {
				stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", failed.pid))
				return err != nil || strings.Contains(string(stat), ") T ")
			})

			waiting, err := h.dial(t.Context(), webPort)
			h.must(err)
			h.must(router.Update())
			h.must(echo(waiting))
			h.expectClosed(lost)
			if _, err := os.Stat(failed.socket); err == nil || !h.hasLogged("lost a forwarder") {
				t.Errorf("the socket remains (%v), or the log lacks the failure:\n%s", err, &h.log)
			}
		})
	}
}

func TestForwarderOutOfFiles(t *testing.T) {
	h := newPortHost(t)
	router := h.startRouter(webPort)
	var files unix.Rlimit
	h.must(unix.Prlimit(router.own.pid, unix.RLIMIT_NOFILE, nil, &files))
	h.must(unix.Prlimit(router.own.pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: files.Max}, nil))

	waiting, err := h.dial(t.Context(), webPort)
	h.must(err)
	h.await("the router logs the warning", func() bool {
		h.must(router.Update())
		return h.hasLogged("too many open files")
	})
	h.must(unix.Prlimit(router.own.pid, unix.RLIMIT_NOFILE, &files, nil))
	h.must(echo(waiting))
}

// The address of a backend may pass to another container while the router is frozen.
func TestBackendsExpireWithoutRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newForwarderProcess("")
		port := &forwardedPort{}
		port.sent.Store(&BackendList{ByRank: [][]netip.AddrPort{{netip.MustParseAddrPort("10.32.0.1:80")}}})
		usable := func() int { return len(p.awaitBackends(t.Context(), webPort, port).InOrder()) }

		p.lastRequest.Store(new(time.Now()))
		time.Sleep(pingInterval + callTimeout)
		if usable() != 1 {
			t.Error("the backends expire while the router waits for another forwarder")
		}
		time.Sleep(backendsLifetime)
		if usable() != 0 {
			t.Error("stale backends get new clients")
		}
		time.AfterFunc(time.Second, func() { p.lastRequest.Store(new(time.Now())) })
		if usable() != 1 {
			t.Error("a waiting client is not served when the router returns")
		}
	})
}

// Without a command, the forwarder runs in the router. It looks up the backends for each client, and its connections
// are drained and end with the router.
func TestForwarderInsideRouter(t *testing.T) {
	h := newPortHost(t)
	server := h.backend.Swap(new(netip.MustParseAddrPort("127.0.0.1:81")))
	router := h.newRouter()
	h.open(router, webPort)

	h.backend.Store(server)
	conn := h.connect(webPort)
	if len(router.localForwards()) != 1 {
		t.Error("the port would not be drained")
	}
	router.Leave()
	h.expectClosed(conn)
}
