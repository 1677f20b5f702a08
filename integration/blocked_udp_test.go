package integration

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// When a firewall allows TCP but blocks UDP, both hosts report it and fall back to TCP.
func TestBlockedUDPIsReported(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	blockUDP(t, hs[1])
	const want = "since UDP does not get through: open UDP port 6783 here and at "
	do(t, hs[0], "launch")
	token := do(t, hs[0], "token")
	_, said, err := hs[1].Run(weft, "launch", token)
	if err != nil || !strings.Contains(said, "host1): ") || !strings.Contains(said, want+hs[0].Addr().String()) {
		t.Errorf("weft launch: %v; want success, and the advice to open the UDP port:\n%s", err, said)
	}
	for i, h := range hs {
		eventually(t, 20*time.Second, h.Name()+" reports the blocked port", func() error {
			for text, args := range map[string][]string{"a slow tunnel by TCP, " + want + hs[1-i].Addr().String(): {"status"}, " tcp ": {"status", "connections"}} {
				if out := do(t, h, args...); !strings.Contains(out, text) {
					return fmt.Errorf("weft %s lacks %q:\n%s", strings.Join(args, " "), text, out)
				}
			}
			return nil
		})
	}

	if _, said, err := hs[1].Run(weft, "connect", "nosuch.invalid"); err != nil || !strings.Contains(said, "weft: warning: nosuch.invalid: cannot resolve the name: ") {
		t.Errorf("connect to a name without an address: %v\n%s", err, said)
	}

	sh(t, hs[1], "nft delete table inet closed")
	for _, h := range hs {
		eventually(t, 60*time.Second, h.Name()+" uses UDP", func() error {
			if out := do(t, h, "status") + do(t, h, "status", "connections"); strings.Contains(out, want) || !strings.Contains(out, " direct ") {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
	}
}

// Streams cross a tunnel over TCP in both directions when its other end runs the last release, also on a slow link.
//
//weft:stage failures
func TestBlockedUDPWithLastRelease(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "nft", "git", "go")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "current", "released")
	install(t, released(t, latestRelease), hs[1])
	blockUDP(t, hs[1])
	a, b := connectPair(t, hs, "tcp")

	streamsIntact(t, a, b, 20<<20)
	streamsIntact(t, b, a, 20<<20)

	if err := lab.Impair(hs[0], hs[1], netlab.Impairment{Rate: 512e3, Delay: 50 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	streamsIntact(t, a, b, 400<<10)
	streamsIntact(t, b, a, 400<<10)
}

// A firewall that lets only root's packets out pushes a confined tunnel process to TCP, and doctor's hint cures that.
//
//weft:stage hints
func TestHintForRulesByUser(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "nft")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	sh(t, hs[0], `nft add table inet site
		nft 'add chain inet site out { type filter hook output priority 0; }'
		nft add rule inet site out oifname eth0 meta skuid != 0 drop`)
	a, b := connectPair(t, hs, "tcp", "--datapath", "userspace")

	user := strings.Fields(hintFor(t, hs[0], "weft doctor", "select packets by user", "user "))[1]
	sh(t, hs[0], "nft insert rule inet site out meta skuid "+user+" accept")
	restartRouters(t, syscall.SIGTERM, 0, hs[0])
	isReached(t, hs[0], hs[1].Name(), "direct")
	crosses(t, a, b, time.Minute)
}

// The tunnel over TCP ends with the router, which must close the connections of its ports before that.
func TestShutdownEndsBackendOverTCP(t *testing.T) {
	netlab.Require(t, "root", "nft")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	front := hs[0]
	blockUDP(t, front)
	blockUDP(t, hs[1])

	// The router takes itself for a service of a systemd that is shutting the host down.
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/systemctl", []byte("#!/bin/sh\necho stopping; exit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	notify, err := net.ListenPacket("unixgram", dir+"/notify")
	if err != nil {
		t.Fatal(err)
	}
	defer notify.Close()
	_, err = front.Start("router", "env", "NOTIFY_SOCKET="+dir+"/notify", "PATH="+dir+":"+os.Getenv("PATH"),
		weft, "launch", "--foreground")
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 30*time.Second, "the router runs", func() error { _, _, err := front.Run(weft, "token"); return err })

	join(t, hs[1], do(t, front, "token"), front.Addr().String())
	db := attachWorkload(t, hs[1], "db")
	echoesAt(t, db, "0.0.0.0:80")
	do(t, front, "expose", "--publish", "8080:db:80")
	client := awaitEcho(t, front, "127.0.0.1:8080")
	isReached(t, front, hs[1].Name(), "tcp")

	endRouter(t, front, syscall.SIGTERM)
	isCut(t, client)
	eventually(t, 10*time.Second, "the backend has no connection", func() error {
		if out, _, err := db.Run("ss", "-Htn", "state", "established"); err != nil || out != "" {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
}

// blockUDP makes a host drop the tunnel packets that arrive over UDP.
func blockUDP(t *testing.T, h *netlab.Host) {
	t.Helper()
	sh(t, h, `nft add table inet closed
		nft 'add chain inet closed in { type filter hook input priority 0; }'
		nft add rule inet closed in iifname eth0 udp dport 6783 drop`)
}

// connectPair makes a mesh of two hosts, and returns a workload of each once the tunnel uses that kind of path.
func connectPair(t *testing.T, hs []*netlab.Host, path string, flags ...string) (a, b *workload) {
	t.Helper()
	do(t, hs[0], append([]string{"launch"}, flags...)...)
	join(t, hs[1], do(t, hs[0], "token"), append(flags, hs[0].Addr().String())...)

	a, b = attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	crosses(t, a, b, time.Minute)
	isReached(t, hs[0], hs[1].Name(), path)
	isReached(t, hs[1], hs[0].Name(), path)
	return a, b
}

// streamsIntact sends random bytes over one TCP connection, and checks that exactly those arrive.
func streamsIntact(t *testing.T, from, to *workload, size int) {
	t.Helper()
	sent := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(sent)
	sender, receiver := connectedEnds(t, from, to, to.addr)
	defer receiver.Close()

	// A failed write shows as missing bytes.
	go func() {
		defer sender.Close()
		sender.Write(sent)
	}()

	receiver.SetDeadline(time.Now().Add(3 * time.Minute))
	got, err := io.ReadAll(receiver)
	if err != nil {
		t.Fatalf("%s to %s, after %d of %d bytes: %v", from.Name(), to.Name(), len(got), size, err)
	}
	if !bytes.Equal(got, sent) {
		t.Errorf("%s to %s: the %d bytes that arrived differ from the %d that were sent", from.Name(), to.Name(), len(got), size)
	}
}
