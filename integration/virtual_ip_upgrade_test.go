package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Neither an upgrade nor a rollback may break an open connection to a virtual IP, or refuse a new one.
func TestVirtualIPSurvivesUpgrade(t *testing.T) {
	netlab.Require(t, "root", "git", "go", "nft")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")
	h := hs[0]
	install(t, released(t, latestRelease), h)
	launchMesh(t, hs)

	client := attachWorkload(t, h, "client")
	for _, name := range []string{"one", "two"} {
		replica := attachWorkload(t, h, name)
		serveEcho(t, replica)
		do(t, h, "attach", "--label", "weft.balance=api", replica.container)
	}
	const listBackends = "nft list map inet weft-services indexed-backends"
	answers(t, h, `250\.`, "sh", "-c", listBackends)
	service := regexp.MustCompile(`250\.[0-9.]+`).FindString(sh(t, h, listBackends)) + ":7"

	var open net.Conn
	eventually(t, 20*time.Second, "the client connects", func() error {
		return client.Do(func() (err error) {
			open, err = net.DialTimeout("tcp", service, 5*time.Second)
			return err
		})
	})
	defer open.Close()

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	failed := make(chan error, 1)
	go func() { failed <- client.Do(func() error { return keepConnecting(ctx, service, open) }) }()

	upgrade(t, h)
	rollBack(t, h)

	stop()
	if err := <-failed; err != nil {
		t.Error(err)
	}
}

// serveEcho returns whatever arrives on TCP port 7.
func serveEcho(t *testing.T, in netNS) {
	t.Helper()
	var listener net.Listener
	err := in.Do(func() (err error) {
		listener, err = net.Listen("tcp4", ":7")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				io.Copy(conn, conn)
			}()
		}
	}()
}

// keepConnecting uses an open connection to an echo service, and a new one, every few milliseconds until ctx ends.
func keepConnecting(ctx context.Context, service string, open net.Conn) error {
	echo := func(conn net.Conn) error {
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		_, sendErr := conn.Write([]byte{0})
		_, receiveErr := conn.Read(make([]byte, 1))
		return errors.Join(sendErr, receiveErr)
	}

	// The pause keeps the client from running out of source ports.
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for round := 0; ctx.Err() == nil; round++ {
		if err := echo(open); err != nil {
			return fmt.Errorf("round %d on the open connection: %w", round, err)
		}

		conn, err := net.DialTimeout("tcp", service, 30*time.Second)
		if err == nil {
			err = errors.Join(echo(conn), conn.Close())
		}
		if err != nil {
			return fmt.Errorf("new connection %d: %w", round, err)
		}
		<-tick.C
	}
	return nil
}
