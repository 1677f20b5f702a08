package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

func (c *inside) DialThroughExit(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error) {
	standIn, ok := c.behindExit.Load(server)
	if !ok {
		return nil, errors.New("not behind an exit node")
	}
	return new(net.Dialer).DialContext(ctx, network, standIn.(netip.AddrPort).String())
}

func TestQueriesThroughExit(t *testing.T) {
	const fromDocker, fromExit = "203.0.113.1", "203.0.113.2"
	withCode := func(rcode int) netip.AddrPort {
		return servingBoth(t, func(q *miekg.Msg) *miekg.Msg { return new(miekg.Msg).SetRcode(q, rcode) })
	}
	failing, denying := withCode(miekg.RcodeServerFailure), withCode(miekg.RcodeNameError)
	forwarding := servingBoth(t, answering(fromDocker, 60))

	good, broken := netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("198.51.100.2")
	negative, elsewhere := netip.MustParseAddr("198.51.100.3"), netip.MustParseAddr("198.51.100.4")
	standIns := map[netip.Addr]netip.AddrPort{good: servingBoth(t, answering(fromExit, 60)), broken: failing, negative: denying}

	serve := func(t *testing.T, docker netip.AddrPort, internal bool, servers []netip.Addr) *inside {
		s := newServer(t, Options{TTL: 1})
		s.SetTable(projects())
		client := clientOn(back)
		client.Internal, client.OwnServers, client.Servers = internal, len(servers) > 0, servers

		in, _ := serveClient(t, s, docker, client)
		for server, standIn := range standIns {
			in.behindExit.Store(netip.AddrPortFrom(server, 53), standIn)
		}
		return in
	}

	for _, c := range []struct {
		name     string
		docker   netip.AddrPort
		internal bool
		servers  []netip.Addr
		want     string
	}{
		{"Docker forwards nothing", failing, true, []netip.Addr{good}, fromExit},
		{"Docker answers", forwarding, true, []netip.Addr{good}, fromDocker},
		{"Docker denies the name", denying, true, []netip.Addr{good}, "NXDOMAIN"},
		{"earlier servers fail", failing, true, []netip.Addr{elsewhere, broken, good}, fromExit},
		{"the first server denies the name", failing, true, []netip.Addr{negative, good}, "NXDOMAIN"},
		{"only three servers count", failing, true, []netip.Addr{broken, broken, broken, good}, "SERVFAIL"},
		{"no server is behind an exit", failing, true, []netip.Addr{elsewhere}, "SERVFAIL"},
		{"container without --dns", failing, true, nil, "SERVFAIL"},
		{"container that is not internal", failing, false, []netip.Addr{good}, "SERVFAIL"},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := serve(t, c.docker, c.internal, c.servers)
			for _, network := range []string{"udp", "tcp"} {
				got := answerOf(ask(t, network, in.addr(network), question("example.org.", miekg.TypeA)))
				if got != c.want {
					t.Errorf("over %s: %s, want %s", network, got, c.want)
				}
			}
		})
	}

	t.Run("Docker has already waited for the server", func(t *testing.T) {
		client := &Client{Internal: true, OwnServers: true, Servers: []netip.Addr{good}}
		in := serve(t, failing, true, client.Servers)
		i := &interceptor{server: newServer(t, Options{}), interception: in, source: describedAs(client)}
		packet, _ := question("example.org.", miekg.TypeA).Pack()

		if i.queryThroughExit(t.Context(), packet, true, time.Now().Add(-dockerServerTimeout)) != nil {
			t.Error("the server was queried again")
		}
	})
}
