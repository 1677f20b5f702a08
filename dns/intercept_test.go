package dns

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
)

// inside is a container with Docker's resolver. Its sockets are on this host's loopback interface.
type inside struct {
	udp              *net.UDPConn
	tcp              *net.TCPListener
	engine           atomic.Pointer[netip.AddrPort]
	mesh, neighbours []netip.Prefix
	// behindExit maps the servers that an exit node leads to, to their stand-ins.
	behindExit sync.Map
}

func (c *inside) Sockets() (*net.UDPConn, *net.TCPListener) { return c.udp, c.tcp }
func (c *inside) Networks() (mesh, others []netip.Prefix, err error) {
	return c.mesh, c.neighbours, nil
}

func (c *inside) Dial(ctx context.Context, network string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, c.engine.Load().String())
}

func (c *inside) Close() error {
	c.udp.Close()
	return c.tcp.Close()
}

// intercept answers a container's queries until the test ends or the returned function is called.
func intercept(t *testing.T, s *Server, engine netip.AddrPort, networks ...string) (c *inside, stop func()) {
	t.Helper()
	return interceptClient(t, s, engine, nil, networks...)
}

// interceptClient is intercept for a container that source describes.
func interceptClient(t *testing.T, s *Server, engine netip.AddrPort, source ClientSource, networks ...string) (c *inside, stop func()) {
	t.Helper()
	c = new(inside)
	for _, n := range mustPrefixes(networks...) {
		// If there is a source, it must describe the mesh subnets.
		if source == nil && netip.MustParsePrefix("10.32.0.0/12").Contains(n.Addr()) {
			c.mesh = append(c.mesh, n)
		} else {
			c.neighbours = append(c.neighbours, n)
		}
	}
	c.engine.Store(&engine)

	var err error
	if c.udp, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(loopback)); err != nil {
		t.Fatal(err)
	}
	if c.tcp, err = net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(loopback)); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.InterceptClient(ctx, c, source) }()
	stop = func() {
		if ctx.Err() != nil {
			return
		}
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Intercept returned %v after cancellation, want nil", err)
			}
		case <-time.After(30 * time.Second):
			t.Error("Intercept did not return")
		}
	}
	t.Cleanup(stop)
	return c, stop
}

func (c *inside) addr(network string) string {
	if network == "tcp" {
		return c.tcp.Addr().String()
	}
	return c.udp.LocalAddr().String()
}

// engine imitates Docker's resolver. It resolves db and hello on the container's other network, and its upstream server
// returns an address for every name.
func engine(t *testing.T) netip.AddrPort {
	return servingBoth(t, func(q *miekg.Msg) *miekg.Msg {
		asked := q.Question[0]
		switch name, _, _ := strings.Cut(strings.ToLower(asked.Name), "."); {
		case q.Opcode != miekg.OpcodeQuery:
			return new(miekg.Msg).SetRcode(q, miekg.RcodeNotImplemented)
		case (name == "db" || name == "hello") && asked.Qtype == miekg.TypeA:
			return answering("172.20.0.3", 600)(q)
		case name == "db" || name == "hello" || asked.Qtype != miekg.TypeA:
			return new(miekg.Msg).SetReply(q)
		}
		return answering("203.0.113.9", 60)(q)
	})
}

// servingBoth is serving over UDP and TCP.
func servingBoth(t *testing.T, f func(q *miekg.Msg) *miekg.Msg) netip.AddrPort {
	// Retry until a free UDP port is also free for TCP.
	for range 20 {
		addr := serving(t, f)
		l, err := net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(addr))
		if err != nil {
			continue
		}

		started := make(chan struct{})
		srv := &miekg.Server{
			Listener:          l,
			MsgAcceptFunc:     func(miekg.Header) miekg.MsgAcceptAction { return miekg.MsgAccept },
			NotifyStartedFunc: func() { close(started) },
			Handler:           miekg.HandlerFunc(func(w miekg.ResponseWriter, q *miekg.Msg) { w.WriteMsg(f(q)) }),
		}
		done := make(chan struct{})
		go func() { srv.ActivateAndServe(); close(done) }()
		<-started
		t.Cleanup(func() { srv.Shutdown(); <-done })
		return addr
	}
	t.Fatal("found no port that is free for both TCP and UDP")
	return netip.AddrPort{}
}

func TestIntercept(t *testing.T) {
	// The ACL applies only to other clients.
	s := newServer(t, Options{TTL: 1, Allow: func(netip.Addr) bool { return false }})
	at := engine(t)
	alone, _ := intercept(t, s, at)
	both, _ := intercept(t, s, at, "172.20.0.0/16", "fd00:20::/64")

	for _, c := range []struct {
		in                *inside
		name, qtype, want string
	}{
		{alone, "web.weft.local.", "A", "NOERROR aa web.weft.local. A 10.32.0.1 web.weft.local. A 10.40.0.1"},
		{alone, "web.", "A", "NOERROR aa web. A 10.32.0.1 web. A 10.40.0.1"},
		{alone, "db.", "A", "NOERROR aa db. A 10.32.0.2"},
		{alone, "db.", "AAAA", "NOERROR aa db. AAAA fd00::2"},
		{alone, "nosuch.weft.local.", "A", "NXDOMAIN aa ns weft.local. SOA"},
		{alone, "hello.", "A", "NOERROR hello. A 172.20.0.3"},
		{alone, "example.com.", "A", "NOERROR example.com. A 203.0.113.9"},
		{alone, "example.com.", "MX", "NOERROR"},
		{alone, "out.weft.local.", "A", "NOERROR aa out.weft.local. CNAME example.com. example.com. A 203.0.113.9"},
		{alone, "2.0.32.10.in-addr.arpa.", "PTR", "NOERROR aa 2.0.32.10.in-addr.arpa. PTR db.weft.local."},
		// The other network has its own db. The web that is known elsewhere does not belong to it.
		{both, "db.", "A", "NOERROR db. A 172.20.0.3"},
		{both, "db.", "AAAA", "NOERROR"},
		{both, "db.", "TXT", "NOERROR"},
		{both, "db.weft.local.", "A", "NOERROR aa db.weft.local. A 10.32.0.2"},
		{both, "web.", "A", "NOERROR aa web. A 10.32.0.1 web. A 10.40.0.1"},
		{both, "web.", "TXT", "NOERROR aa web. TXT \"version=1\""},
		{both, "hello.", "A", "NOERROR hello. A 172.20.0.3"},
		{both, "nosuch.", "A", "NOERROR nosuch. A 203.0.113.9"},
	} {
		for _, network := range []string{"udp", "tcp"} {
			if got := tell(ask(t, network, c.in.addr(network), question(c.name, miekg.StringToType[c.qtype]))); got != c.want {
				t.Errorf("%s %s over %s, neighbours %v:\n got %s\nwant %s", c.name, c.qtype, network, c.in.neighbours, got, c.want)
			}
		}
	}
}

// If several containers share a name, a client gets those that it can reach, whichever listener it queries.
func TestDockerCannotResolveWithheldContainer(t *testing.T) {
	withheld := func(a netip.Addr) bool { return a == netip.MustParseAddr("172.20.0.3") }
	c, _ := intercept(t, newServer(t, Options{TTL: 1, Withheld: withheld}), engine(t))
	for name, want := range map[string]int{"hello.": miekg.RcodeNameError, "example.com.": miekg.RcodeSuccess} {
		reply, err := miekg.Exchange(new(miekg.Msg).SetQuestion(name, miekg.TypeA), c.addr("udp"))
		if err != nil || reply.Rcode != want {
			t.Errorf("%s: got %v, %v, want the code %d", name, reply, err, want)
		}
	}
}

func TestAnswersPreferReachableSubnets(t *testing.T) {
	var subnets atomic.Pointer[[]netip.Prefix] // of the client that queries the server directly
	s, server := start(t, Options{TTL: 1, Subnets: func(netip.Addr) []netip.Prefix { return *subnets.Load() }})

	var rs []Record
	for _, r := range []struct {
		name, addr  string
		subnet      uint8
		owner, host string
	}{
		{"db", "10.32.0.1", 0, "c5", "h2"},
		{"db", "10.32.8.1", 24, "c1", "h1"},
		{"db", "10.32.9.1", 24, "c2", "h2"},
		{"db", "192.0.2.7", 0, "", "h2"}, // an external server, not a container
		{"far", "10.32.9.1", 24, "c2", "h2"},
		{"far", "10.32.9.2", 24, "c3", "h2"},
		{"gone", "10.32.8.2", 24, "c4", "h3"},
		{"gone", "10.32.9.2", 24, "c3", "h2"},
		{"gone", "10.32.9.2", 24, "c3", "h1"},
		{"near", "10.32.8.3", 0, "c6", "h4"}, // inside a more specific subnet, or its host does not advertise the subnet
		{"near", "10.32.8.4", 24, "c7", "h2"},
		{"old", "10.32.8.3", 0, "c6", "h4"},
		{"old", "10.32.9.1", 24, "c2", "h2"},
	} {
		rs = append(rs, Record{Name: r.name + ".weft.local.", Addr: netip.MustParseAddr(r.addr), PrefixLen: r.subnet, ContainerID: r.owner, Host: r.host})
	}
	rs = append(rs, Record{Name: "_sql._tcp.weft.local.", Port: 5432, Target: "db.weft.local.", Host: "h1"},
		Record{Name: "store.weft.local.", Target: "db.weft.local.", Host: "h1"})
	table := NewTable("weft.local", mustPrefixes("10.32.0.0/12"), rs).Edit()
	table.SetHost("h3", HostState{Hidden: true})
	table.SetSubnet(netip.MustParsePrefix("10.32.0.0/12"))
	s.SetTable(table.Done())
	at := engine(t)

	for _, c := range []struct {
		networks   []string
		name, want string
	}{
		{nil, "db", "10.32.0.1 10.32.8.1 10.32.9.1 192.0.2.7"},
		{[]string{"10.32.0.0/12"}, "db", "10.32.0.1 192.0.2.7"},
		{[]string{"10.32.8.0/24"}, "db", "10.32.8.1 192.0.2.7"},
		{[]string{"10.32.9.0/24"}, "db", "10.32.9.1 192.0.2.7"},
		{[]string{"10.32.9.0/24"}, "store", "10.32.9.1 192.0.2.7"},
		{[]string{"10.32.8.0/24", "10.32.9.0/24"}, "db", "10.32.8.1 10.32.9.1 192.0.2.7"},
		{[]string{"10.32.0.0/12", "10.32.9.0/24"}, "db", "10.32.0.1 10.32.9.1 192.0.2.7"},
		{[]string{"10.32.9.0/24", "172.20.0.0/16"}, "store", "10.32.9.1 192.0.2.7"},
		{[]string{"10.32.8.0/24"}, "far", ""}, // none is reachable, and the client is isolated
		{[]string{"10.32.0.0/12"}, "far", "10.32.9.1 10.32.9.2"},
		{[]string{"10.32.8.0/24"}, "gone", ""},
		{[]string{"10.32.0.0/12", "10.32.8.0/24"}, "gone", "10.32.9.2"},
		{[]string{"10.32.8.0/24"}, "near", "10.32.8.4"},
		{[]string{"10.32.0.0/12"}, "near", "10.32.8.3"},
		{[]string{"10.32.0.0/12", "10.32.8.0/24"}, "near", "10.32.8.3 10.32.8.4"},
		{[]string{"10.32.8.0/24"}, "old", "10.32.8.3"},
		{[]string{"10.32.0.0/12"}, "old", "10.32.8.3"},
	} {
		in, stop := intercept(t, s, at, c.networks...)
		own := mustPrefixes(c.networks...)
		for i, p := range own {
			own[i] = netip.PrefixFrom(p.Addr().Next(), p.Bits()) // the client's address, too
		}
		subnets.Store(&own)

		expect := func(how, network, addr string, q *miekg.Msg) {
			t.Helper()
			m := ask(t, network, addr, q)
			var got []string
			for _, rr := range append(m.Answer, m.Extra...) {
				if a, ok := rr.(*miekg.A); ok {
					got = append(got, a.A.String())
				}
			}
			slices.Sort(got)
			if got := strings.Join(got, " "); got != c.want {
				t.Errorf("%s %s over %s, for a client in %v: %s, want %s", q.Question[0].Name, how, network, c.networks, got, c.want)
			}
		}

		for _, network := range []string{"udp", "tcp"} {
			for _, name := range []string{c.name + ".weft.local.", c.name + "."} {
				// These containers are unreachable, so they have no short name: see TestShortNames.
				if name == "far." || name == "gone." {
					continue
				}
				expect("inside", network, in.addr(network), question(name, miekg.TypeA))
				expect("directly", network, server, question(name, miekg.TypeA))
				// Only miekg/dns can parse this query.
				odd := question(name, miekg.TypeA)
				odd.Zero = true
				expect("oddly", network, server, odd)
			}
			if c.name == "db" {
				expect("as a target", network, server, question("_sql._tcp.weft.local.", miekg.TypeSRV))
			}
		}
		stop()
	}
}

// Queries that the table does not answer are forwarded byte for byte, and so are their replies.
func TestInterceptForwardsOtherQueriesUnchanged(t *testing.T) {
	var asked, replied atomic.Pointer[[]byte]
	up, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(loopback))
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		buf := make([]byte, 4096)
		for {
			n, from, err := up.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			in := bytes.Clone(buf[:n])
			out := append(bytes.Clone(in), "and what nobody understands"...)
			out[2] |= 0x80
			asked.Store(&in)
			replied.Store(&out)
			up.WriteToUDPAddrPort(out, from)
		}
	}()
	defer func() { up.Close(); <-done }()

	c, _ := intercept(t, newServer(t, Options{}), up.LocalAddr().(*net.UDPAddr).AddrPort())
	conn, err := net.Dial("udp4", c.addr("udp"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(30 * time.Second))

	query, _ := question("example.com.", miekg.TypeA).Pack()
	update, _ := new(miekg.Msg).SetUpdate("weft.local.").Pack()
	buf := make([]byte, 4096)
	for _, packet := range [][]byte{query, update, []byte("twelve bytes and more"), append(bytes.Clone(query), 1, 2, 3)} {
		if _, err := conn.Write(packet); err != nil {
			t.Fatal(err)
		}
		n, err := conn.Read(buf)
		if err != nil {
			t.Fatalf("no reply to the packet %q: %v", packet, err)
		}
		if !bytes.Equal(*asked.Load(), packet) || !bytes.Equal(*replied.Load(), buf[:n]) {
			t.Errorf("packet %q: Docker got %q and replied %q, the client got %q; want both unchanged",
				packet, *asked.Load(), *replied.Load(), buf[:n])
		}
	}
}

// While Docker is stopped, mesh names are answered and other queries fail immediately. When its resolver returns on
// another port, the old sockets are no longer used.
func TestInterceptWhileDockerIsDown(t *testing.T) {
	s := newServer(t, Options{})
	gone, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(loopback))
	if err != nil {
		t.Fatal(err)
	}
	at := gone.LocalAddr().(*net.UDPAddr).AddrPort()
	c, _ := intercept(t, s, at, "172.20.0.0/16")
	// Docker's resolver answers once, and then stops.
	go func() {
		buf := make([]byte, 4096)
		n, from, _ := gone.ReadFromUDPAddrPort(buf)
		buf[2] |= 0x80
		gone.WriteToUDPAddrPort(buf[:n], from)
		gone.Close()
	}()

	ask(t, "udp", c.addr("udp"), question("example.com.", miekg.TypeA))
	for _, network := range []string{"udp", "tcp"} {
		if got := tell(ask(t, network, c.addr(network), question("example.com.", miekg.TypeA))); got != "SERVFAIL" {
			t.Errorf("external name over %s: got %s, want SERVFAIL", network, got)
		}
		if got := tell(ask(t, network, c.addr(network), question("db.", miekg.TypeA))); got != "NOERROR aa db. A 10.32.0.2" {
			t.Errorf("mesh name over %s: got %s, want db. A 10.32.0.2", network, got)
		}
	}

	back := engine(t)
	c.engine.Store(&back)
	if got := tell(ask(t, "udp", c.addr("udp"), question("example.com.", miekg.TypeA))); got != "NOERROR example.com. A 203.0.113.9" {
		t.Errorf("after Docker returned: got %s, want example.com. A 203.0.113.9", got)
	}
}

// Interception stops immediately, even with pending queries. TestMain detects leaked goroutines.
func TestInterceptStopsWithPendingQueries(t *testing.T) {
	was := dockerTimeout
	// With this timeout, stop fails if it waits for a reply.
	dockerTimeout = 24 * time.Hour
	t.Cleanup(func() { dockerTimeout = was })
	up := newModel(t)
	c, stop := intercept(t, newServer(t, Options{}), up.addr, "172.20.0.0/16")

	for _, network := range []string{"udp", "tcp"} {
		for i := range 20 {
			conn, err := miekg.Dial(network, c.addr(network))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if err := conn.WriteMsg(question(fmt.Sprintf("silent.%d.example.com.", i), miekg.TypeA)); err != nil {
				t.Fatal(err)
			}
		}
	}

	await(t, "all are asked", func() bool { return up.udp.Load() == 20 && up.tcp.Load() == 20 })
	stop()
}

// If Docker's upstream servers do not answer for a name, later queries for it do not wait for the full timeout.
func TestDockerTimeoutsAreNotAwaitedRepeatedly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interceptor{timedOutAt: map[string]time.Time{}}
		expect := func(name string, want time.Duration) {
			t.Helper()
			if got := i.neighbourTimeoutFor([]byte(name)); got != want {
				t.Errorf("%s: %v, want %v", name, got, want)
			}
		}

		i.recordTimeout([]byte("web"), true)
		expect("web", neighbourTimeoutSilent)
		expect("db", neighbourTimeout)

		time.Sleep(silentNameTTL)
		expect("web", neighbourTimeout)

		i.recordTimeout([]byte("web"), true)
		i.recordTimeout([]byte("web"), false)
		expect("web", neighbourTimeout)

		for n := range 3 * maxSilentNames {
			i.recordTimeout(fmt.Appendf(nil, "name%d", n), true)
		}
		if len(i.timedOutAt) > maxSilentNames {
			t.Errorf("%d unanswered names are stored, want at most %d", len(i.timedOutAt), maxSilentNames)
		}
	})
}
