package integration

import (
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"

	"weft/internal/netlab"
)

// sendOnce sends a query without any retry. It returns a function that waits for the answer, which must contain want.
func sendOnce(t *testing.T, conn net.Conn, name string, qtype uint16, want string) (check func(after string)) {
	t.Helper()
	c := miekg.Conn{Conn: conn}
	if err := c.WriteMsg(new(miekg.Msg).SetQuestion(name, qtype)); err != nil {
		t.Fatal(err)
	}

	return func(after string) {
		t.Helper()
		defer c.Close()
		c.SetDeadline(time.Now().Add(30 * time.Second))
		if m, err := c.ReadMsg(); err != nil || !strings.Contains(fmt.Sprint(m.Answer), want) {
			t.Errorf("after %s, %s over %s at %v: want %s, got %v:\n%v",
				after, name, conn.RemoteAddr().Network(), conn.RemoteAddr(), want, err, m)
		}
	}
}

// forwarderPID waits until a host has exactly one forwarder, other than the one with the PID old, that keeps DNS
// sockets.
func forwarderPID(t *testing.T, h *netlab.Host, old string) string {
	t.Helper()
	const pids = "ls /run/weft | sed -n 's/^port-//; s/.sock$//p' | grep -x '[0-9]*'"
	awaitScript(t, h, fmt.Sprintf(`pid=$(%s); [ "$pid" != '%s' ] && ss -Hlnup | grep -F "pid=$(echo $pid),"`, pids, old))
	return strings.TrimSpace(sh(t, h, pids))
}

// A query that is sent once while no router runs gets its right answer from the next one.
//
//weft:stage any-docker
func TestQueriesWaitForNextRouter(t *testing.T) {
	netlab.Require(t, "root", "docker", "ss")
	lab := newLab(t)
	hs := append(networkHosts(t, lab, "host1"), newHosts(t, lab, netlab.HostOptions{}, "host2")...)
	h := hs[0]
	join(t, hs[1], do(t, h, "token"), h.Addr().String())
	waitPeers(t, hs...)
	remote := attachWorkload(t, hs[1], "remote")
	client := newDNSClient(t, onNetwork(t, h, "client"), nil)
	// Without systemd, the exposed host's namespace and name end with the router.
	exposed := strings.TrimSpace(do(t, h, "expose", "-h", "exposed"))
	eventually(t, 30*time.Second, "the other host's name resolves", func() error {
		return resolvesOn(client.keep(t, dockerResolver), &container{name: "remote", addr: remote.addr}, time.Second)
	})

	reverse, _ := miekg.ReverseAddr(remote.addr)
	sendAll := func() (check func(after string)) {
		var checks []func(string)
		for _, server := range []string{dockerResolver, nameServer} {
			for _, network := range []string{"udp", "tcp"} {
				checks = append(checks,
					sendOnce(t, client.dial(t, network, server), "remote.weft.local.", miekg.TypeA, remote.addr),
					sendOnce(t, client.dial(t, network, server), "exposed.weft.local.", miekg.TypeA, exposed),
					sendOnce(t, client.dial(t, network, server), reverse, miekg.TypePTR, "remote."))
			}
		}
		return func(after string) {
			for _, check := range checks {
				check(after)
			}
		}
	}
	restart := func(what string, sig syscall.Signal, meanwhile func()) {
		endRouter(t, h, sig)
		check := sendAll()
		meanwhile()
		do(t, h, "launch", "--resume")
		check(what)
	}

	// The sockets of a container that exits meanwhile must not keep its namespace alive.
	brief := newDNSClient(t, onNetwork(t, h, "brief"), nil)
	sockets := func(pid string) string { return "$(ls -l /proc/" + pid + "/fd | grep -c socket:)" }
	before := strings.TrimSpace(sh(t, h, "echo "+sockets(forwarderPID(t, h, ""))))
	restart("a restart", syscall.SIGTERM, func() { sh(t, h, "kill -KILL "+brief.pid) })
	docker(t, h, "rm", "-f", "brief")
	pid := forwarderPID(t, h, "")
	awaitScript(t, h, fmt.Sprintf("[ %s = $((%s - 2)) ]", sockets(pid), before))

	sh(t, h, "kill -KILL "+pid)
	forwarderPID(t, h, pid)
	do(t, h, "expose", "-h", "exposed") // its reconciliation waits for the new forwarder
	restart("a crash of the forwarder and then the router", syscall.SIGKILL, func() {})

	// A router that fails late has opened the sockets, and must leave them unread and its rules in place.
	const badProxy = "unix:///proc/none/proxy.sock"
	restart("a failed start", syscall.SIGTERM, func() {
		refused(t, h, []string{"launch", "--proxy-listen", badProxy}, "/proc/none")
	})
	refused(t, h, []string{"set", "--proxy-listen", badProxy}, "returned to the old")
	sh(t, h, "[ $(nsenter -n -t "+client.pid+` ss -Hlnup | grep -c '"weft"') = 1 ]`)
	sendAll()("a failed weft set")

	do(t, h, "set", "--port-53", "leave")
	bindsPort53(t, h, false)
	restart("a crash with --port-53 leave", syscall.SIGKILL, func() {})
	do(t, h, "set", "--reset", "port-53")

	// The previous release must not take the forwarder for another DNS server, to which it would leave the port.
	rollBack(t, h)
	bindsPort53(t, h, true)
	sh(t, h, "test ! -e "+conflictFile)
	upgrade(t, h, "--resume")

	endRouter(t, h, syscall.SIGKILL)
	do(t, h, "stop")
	bindsPort53(t, h, false)
	do(t, h, "launch", "--resume")
	do(t, h, "stop")
	bindsPort53(t, h, false)
	do(t, h, "launch", "--resume")
}
