package integration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"weft/internal/netlab"
)

const dockerResolver = "127.0.0.11:53"

// While routers restart, a mesh name is answered correctly or not at all. Without a router, Docker's
// resolver takes over: when the lease expires, or immediately after `weft stop`.
//
//weft:stage any-docker
func TestDNSOutage(t *testing.T) {
	netlab.Require(t, "root", "docker", "old-docker", "dig")
	lab := newLab(t)
	hs := withNetwork(t, append(newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1"),
		newHosts(t, lab, netlab.HostOptions{Docker: true, OldDocker: true}, "host2")...))
	waitPeers(t, hs...)
	ant, bee := onNetwork(t, hs[0], "ant"), onNetwork(t, hs[1], "bee")
	clients := []*dnsClient{newDNSClient(t, ant, bee), newDNSClient(t, bee, ant)}

	ctx, stop := context.WithCancel(t.Context())
	var streams sync.WaitGroup
	defer streams.Wait()
	defer stop()
	var answers []*atomic.Int64
	for _, client := range clients {
		for _, server := range []string{dockerResolver, nameServer} {
			kept := client.keep(t, server)
			eventually(t, 10*time.Second, "the name resolves", func() error { return resolvesOn(kept, client.remote, time.Second) })
			n := new(atomic.Int64)
			answers = append(answers, n)
			streams.Go(func() {
				for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
					if err := resolvesOn(kept, client.remote, 20*time.Millisecond); err == nil {
						n.Add(1)
					} else if !os.IsTimeout(err) {
						t.Errorf("%s queries %s: %v", client.name, server, err)
						return
					}
				}
			})
		}
	}

	for sig, outage := range map[syscall.Signal]time.Duration{syscall.SIGTERM: 0, syscall.SIGKILL: 3 * time.Second} {
		restartRouters(t, sig, outage, hs...)
		for _, n := range answers {
			before := n.Load()
			eventually(t, 10*time.Second, "answers resume", func() error {
				if n.Load() < before+10 {
					return errText("too few answers")
				}
				return nil
			})
		}
	}
	stop()
	streams.Wait()

	kept := []net.Conn{clients[0].keep(t, dockerResolver), clients[1].keep(t, dockerResolver)}
	// The routers are killed in turn, because one that has been down for 30 s withholds its names at first.
	for i, client := range clients {
		endRouter(t, client.host, syscall.SIGKILL)
		eventually(t, 15*time.Second, "Docker answers "+client.name, func() error { return resolvesOn(kept[i], client.container, time.Second) })
		leavesBroken(client.host, "router", "the router was stopped")

		for _, end := range []func(){
			func() { do(t, client.host, "stop") },
			func() { endRouter(t, client.host, syscall.SIGTERM); do(t, client.host, "stop") },
		} {
			do(t, client.host, "launch", "--resume")
			if err := resolvesOn(kept[i], &container{name: client.fqdn(), addr: client.addr}, 5*time.Second); err != nil {
				t.Errorf("%s, with the router back: %v", client.name, err)
			}

			end()
			// A single query must succeed, without a retry.
			if err := resolvesOn(kept[i], client.container, 5*time.Second); err != nil {
				t.Errorf("%s, after weft stop: %v", client.name, err)
			}
			if err := resolvesOn(client.keep(t, nameServer), client.container, 5*time.Second); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("%s queries %s after weft stop: %v", client.name, nameServer, err)
			}
		}
	}
}

// dnsClient queries from a container's network namespace.
type dnsClient struct {
	*container
	pid    string
	remote *container // on another host
}

func newDNSClient(t *testing.T, c, remote *container) *dnsClient {
	return &dnsClient{c, docker(t, c.host, "inspect", "-f", "{{.State.Pid}}", c.name), remote}
}

// keep opens a UDP socket that stays open until the test ends, like the resolver socket of nginx.
func (c *dnsClient) keep(t *testing.T, server string) net.Conn {
	t.Helper()
	return c.dial(t, "udp", server)
}

func (c *dnsClient) dial(t *testing.T, network, server string) (conn net.Conn) {
	t.Helper()
	err := c.host.InNetNS("/proc/"+c.pid+"/ns/net", func() (err error) {
		conn, err = net.DialTimeout(network, server, 30*time.Second)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// resolvesOn sends one query for a container's name. Late replies to earlier queries must be right too.
func resolvesOn(conn net.Conn, want *container, wait time.Duration) error {
	c := miekg.Conn{Conn: conn}
	c.SetDeadline(time.Now().Add(wait))
	q := new(miekg.Msg).SetQuestion(want.name+".", miekg.TypeA)
	if err := c.WriteMsg(q); err != nil {
		return err
	}

	for {
		m, err := c.ReadMsg()
		if err != nil {
			return err
		}
		if len(m.Answer) != 1 || miekg.Field(m.Answer[0], 1) != want.addr {
			return fmt.Errorf("want %s, got:\n%v", want.addr, m)
		}
		if m.Id == q.Id {
			return nil
		}
	}
}
