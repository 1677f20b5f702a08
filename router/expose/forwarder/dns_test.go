package forwarder

import (
	"log/slog"
	"net"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/socketstore"
)

// startDNSRouter returns a router without ports, whose forwarder keeps a new group of sockets on loopback.
func (h *portHost) startDNSRouter() (*Client, *socketstore.Group) {
	h.t.Helper()
	router := h.newRouter("weft", "forwarder")
	group, err := router.dnsSockets.Open("dns", func(g *socketstore.Group) error {
		udp, err := h.ns.ListenUDP(h.t.Context(), net.ListenConfig{}, "53")
		h.must(err)
		tcp, err := h.ns.Listen(h.t.Context(), "53")
		h.must(err)
		g.UDP, g.TCP = []*net.UDPConn{udp.(*net.UDPConn)}, tcp.(*net.TCPListener)
		return nil
	})
	h.must(err)
	h.t.Cleanup(func() { group.Close() })
	h.must(router.Update())
	return router, group
}

// inherits reports whether a new router would get the group.
func (h *portHost) inherits() bool {
	store := socketstore.New(nil)
	defer store.CloseInherited()
	InheritDNSSockets(h.runDir, store)
	return store.Inherited()["dns"] != nil
}

func (h *portHost) isPort53Free() bool {
	udp, err := h.ns.ListenUDP(h.t.Context(), net.ListenConfig{}, "53")
	if err == nil {
		udp.Close()
	}
	return err == nil
}

// The sockets outlive their router, and any number of routers that fail to start, until something releases them.
func TestForwarderKeepsDNSSockets(t *testing.T) {
	for name, release := range map[string]func(*portHost){
		"weft stop": func(h *portHost) { h.must(StopAll(h.runDir, slog.New(slog.DiscardHandler))) },
		"timeout":   func(*portHost) {},
		// Each release sends this request, and must not change: see docs/wire.md.
		"next router": func(h *portHost) {
			conn, err := net.DialTimeout("unixpacket", filepath.Join(h.runDir, "sockets.sock"), time.Second)
			h.must(err)
			defer conn.Close()
			_, err = conn.Write([]byte("L"))
			h.must(err)
			conn.Read(make([]byte, 100))
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "timeout" {
				testenv.Slow(t)
			}
			h := newPortHost(t)
			router, group := h.startDNSRouter()
			pid := router.own.pid
			router.Leave()
			group.Close()

			// A router without ports must not end the forwarder before its start has succeeded.
			failing := h.startRouter()
			failing.KeepOnly(nil)
			failing.Leave()
			for router := range 2 {
				if !h.inherits() || h.isPort53Free() {
					t.Fatalf("the forwarder has not kept the sockets for router %d", router+1)
				}
			}

			release(h)
			if name != "timeout" && h.inherits() {
				t.Error("the forwarder still has the sockets")
			}
			h.awaitExit(pid)
			h.await("the port is free", h.isPort53Free)
			if h.hasLogged("WARN") {
				t.Errorf("the log has a warning:\n%s", &h.log)
			}
		})
	}
}

// The router's forwarder has the sockets in use, even after it was killed or has lost its last port, and no others.
func TestForwarderFollowsDNSSockets(t *testing.T) {
	h := newPortHost(t)
	router, group := h.startDNSRouter()

	for how, end := range map[string]func(){
		"a kill": func() { h.must(syscall.Kill(router.own.pid, syscall.SIGKILL)) },
		"its last port": func() {
			h.open(router, webPort)
			<-router.updateDue
			router.KeepOnly(nil)
		},
	} {
		end()
		select {
		case <-router.updateDue:
		case <-time.After(30 * time.Second):
			t.Fatalf("after %s, the router does not notice that the forwarder has exited", how)
		}
		h.must(router.Update())
		if !h.inherits() {
			t.Errorf("after %s, no forwarder has the sockets", how)
		}
	}

	group.Close()
	h.must(router.Update())
	if h.inherits() {
		t.Error("the forwarder keeps sockets that the router has closed")
	}
}

// A forwarder without ports is replaced before its garbage grows large, and its successor gets the sockets.
func TestForwarderIsRenewed(t *testing.T) {
	h := newPortHost(t)
	router, _ := h.startDNSRouter()
	first := router.own.pid

	for range maxDroppedGroups + 1 {
		group, err := router.dnsSockets.Open("brief", func(g *socketstore.Group) (err error) {
			g.TCP, err = net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
			return err
		})
		h.must(err)
		h.must(router.Update())
		group.Close()
		h.must(router.Update())
	}

	h.awaitExit(first)
	if !h.inherits() || h.hasLogged("WARN") {
		t.Errorf("the new forwarder has the sockets: %t; the log is:\n%s", h.inherits(), &h.log)
	}
}
