package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/dev/debianlab"
	"weft/dev/testenv"
	"weft/internal/wait"
)

// echoesAt starts a TCP server that returns what it receives.
func echoesAt(t *testing.T, at doer, listen string) {
	t.Helper()
	var ln net.Listener
	if err := at.Do(func() (err error) { ln, err = net.Listen("tcp", listen); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				defer context.AfterFunc(t.Context(), func() { conn.Close() })()
				io.Copy(conn, conn)
			}()
		}
	}()
}

// echoed sends random data to a server started by echoesAt, and checks the reply.
func echoed(conn net.Conn, size int) error {
	sent, received := make([]byte, size), make([]byte, size)
	for i := range sent {
		sent[i] = byte(rand.Uint32())
	}

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := conn.Write(sent); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, received); err != nil {
		return err
	}
	if !bytes.Equal(sent, received) {
		return errors.New("the data has changed")
	}
	return nil
}

// dialEcho returns a connection that has reached a server started by echoesAt.
func dialEcho(from doer, at string) (conn net.Conn, err error) {
	if err := from.Do(func() (err error) { conn, err = net.DialTimeout("tcp", at, 30*time.Second); return err }); err != nil {
		return nil, err
	}
	if err := echoed(conn, 100); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// awaitEcho is dialEcho for a port that may not work yet.
func awaitEcho(t *testing.T, from doer, at string) (conn net.Conn) {
	t.Helper()
	eventually(t, 30*time.Second, at+" works", func() (err error) { conn, err = dialEcho(from, at); return err })
	t.Cleanup(func() { conn.Close() })
	return conn
}

// isCut fails if an idle connection stays open, or only hangs.
func isCut(t *testing.T, conn net.Conn) {
	t.Helper()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := conn.Read([]byte{0}); err == nil || os.IsTimeout(err) {
		t.Errorf("the connection to %v is still open: %v", conn.RemoteAddr(), err)
	}
}

// TestPublishUnderSystemd upgrades the package while a stream and 1,000 short connections pass through a published
// port to another host. It then removes the package, and shuts the host down.
//
//weft:stage failures
func TestPublishUnderSystemd(t *testing.T) {
	testenv.Long(t)
	lan := newDebianLAN(t, debianlab.Debian13)
	front, home := bootDebian(t, lan, "host1", debianlab.Options{Root: debianlab.Debian13}), lan.Gateway
	copyTo(t, front, "testdata/systemd/checks.sh", "/root/")
	copyTo(t, front, "testdata/systemd/exposed.sh", "/root/")
	on(t, front, "dpkg --install weft_*.deb; weft launch --no-port-mapping")
	join(t, home, on(t, front, "weft token"), front.Addr().String())
	web := attachWorkload(t, home, "web")
	echoesAt(t, web, "0.0.0.0:80")
	on(t, front, "weft expose --publish 8080:web:80")
	port := front.Addr().String() + ":8080"
	stream := awaitEcho(t, home, port)

	// The clients arrive at a steady rate, so that some of them meet each phase of the upgrade.
	ctx, stopTraffic := context.WithCancel(t.Context())
	var traffic sync.WaitGroup
	defer traffic.Wait()
	defer stopTraffic()
	var finished atomic.Int64
	traffic.Go(func() {
		for range wait.Ticks(ctx, 10*time.Millisecond) {
			traffic.Go(func() {
				defer finished.Add(1)
				if conn, err := dialEcho(home, port); err != nil {
					t.Errorf("a short connection: %v", err)
				} else {
					conn.Close()
				}
			})
		}
	})
	traffic.Go(func() {
		for range wait.Ticks(ctx, 10*time.Millisecond) {
			if err := echoed(stream, 16<<10); err != nil {
				t.Errorf("the stream: %v", err)
				return
			}
		}
	})
	awaitConnections := func(n int64) {
		eventually(t, time.Minute, fmt.Sprint(n, " short connections have finished"), func() error {
			if got := finished.Load(); got < n {
				return fmt.Errorf("only %d", got)
			}
			return nil
		})
	}

	awaitConnections(100)
	runSteps(t, front,
		"dpkg --install weft_*.deb; soon says 'Retired: .*open connections: 1$' weft status",
		`soon says weft ss -Hltnp sport = :8080
		for pid in $(ss -Hltnp sport = :8080 | grep -oP 'pid=\K[0-9]+'); do [ /proc/$pid/exe -ef /usr/bin/weft ]; done`,
		"systemctl stop weft; says 'a forwarder still carries' not weft status; systemctl start weft",
		"crash; soon running",
		"weft set --dns-ttl 2")
	awaitConnections(max(finished.Load()+100, 1000))
	stopTraffic()
	traffic.Wait()
	t.Log(finished.Load(), "short connections")
	runSteps(t, front, "journalctl --unit weft | not grep -E 'level=(WARN|ERROR).*forward'")

	// A removal needs no router to end the forwarders, and neither does it need systemd.
	const noForwarder = "soon not grep -qszx forwarder /proc/[0-9]*/cmdline"
	newer := awaitEcho(t, home, port)
	runSteps(t, front, "systemctl stop weft; dpkg --remove weft; "+noForwarder)
	isCut(t, stream)
	isCut(t, newer)

	runSteps(t, front, "dpkg --install weft_*.deb; systemctl start weft")
	last := awaitEcho(t, home, port)
	runSteps(t, front, "systemctl stop weft",
		"unshare --mount sh -ec 'mount -t tmpfs tmpfs /run/systemd; dpkg --remove weft'; "+noForwarder)
	isCut(t, last)

	// A shutdown ends the connections of retired and current forwarders while the host still has its DHCP address.
	runSteps(t, front, "dpkg --install weft_*.deb; systemctl start weft")
	retired := awaitEcho(t, home, port)
	runSteps(t, front, "systemctl restart weft")
	current := awaitEcho(t, home, port)
	lastWords := startSlowlyStoppingClient(t, front, web)
	if err := front.PowerOff(); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(lastWords); string(got) != "bye\n" || err != nil {
		t.Errorf("the backend of a service that stops before weft has received %q: %v", got, err)
	}
	isCut(t, retired)
	isCut(t, current)
	eventually(t, 5*time.Second, "the backend has no connection", func() error {
		if out, _, err := web.Run("ss", "-Htn", "state", "established"); err != nil || out != "" {
			return errors.Join(err, errText(out))
		}
		return nil
	})
}

// startSlowlyStoppingClient starts a service that is ordered as docs/expose.md advises, and that writes to a
// published port some seconds after it was asked to stop. It returns the backend's end of that connection.
func startSlowlyStoppingClient(t *testing.T, front *debianlab.Host, web *workload) net.Conn {
	t.Helper()
	var listener *net.TCPListener
	if err := web.Do(func() (err error) { listener, err = net.ListenTCP("tcp", &net.TCPAddr{Port: 81}); return err }); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	const client = `trap "sleep 3; echo bye >&3; exit" TERM; exec 3<>/dev/tcp/127.0.0.1/8081; sleep infinity & wait`
	on(t, front, "weft expose --publish 8081:web:81; systemd-run --property After=weft.service bash -c '"+client+"'")
	listener.SetDeadline(time.Now().Add(stretched(time.Minute)))
	conn, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(stretched(5 * time.Minute)))
	return conn
}
