package integration

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"weft/internal/netlab"
	"weft/internal/wait"
)

// damageStateFile overwrites the first pages of a host's state file, without which none of it can be read.
const damageStateFile = "dd if=/dev/zero of=" + stateFile + " bs=4096 count=2 conv=notrunc"

// cutPowerAndDamageState is killAndClear, and also damages the host's state file.
func cutPowerAndDamageState(t *testing.T, h *netlab.Host) {
	t.Helper()
	killAndClear(t, h)
	sh(t, h, damageStateFile)
}

// killAndClear kills a host, and removes what a reboot would. That includes the containers' interfaces, whose
// namespaces Docker keeps mounted.
func killAndClear(t *testing.T, h *netlab.Host) {
	t.Helper()
	if err := h.Kill(); err != nil {
		t.Fatal(err)
	}
	// The interfaces go before the firewall, because a test's sockets in those namespaces are still sending.
	sh(t, h, `rm -r /run/weft
for link in $(ip -br link show master weft | cut -d@ -f1) weft; do ip link del $link; done
nft flush ruleset`)
	if err := h.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }); err != nil {
		t.Fatal(err)
	}
}

// damageAndReboot cuts the power of a host that has a container with --allow rules, and damages its state file. All
// of its services must return, and that container with its rules. The gateway is spared, because it would lose its
// published ports and its client.
func (l *projectLab) damageAndReboot() {
	db := pickOne(l, slices.DeleteFunc(slices.Clone(l.replicas), func(r *replica) bool {
		return r.service != "db" || r.host == l.gateway
	}))
	h := db.host
	l.step(fmt.Sprintf("up %s on the gateway", db.project), func() { l.compose(l.gateway, db.project, "up", "-d") })
	l.allowPeers(db)

	// The label of db admits web, so only the rules keep it out.
	web := l.replicas[slices.IndexFunc(l.replicas, func(r *replica) bool {
		return r.host == l.gateway && r.project == db.project && r.service == "web"
	})]
	reused := l.flows.reused
	stop := searchFor(l.t, web, l.subnets[networkOf(db.project)], db.id)
	defer stop()
	l.keepingServices("damage the state file of "+h.Name()+", and reboot it", func() {
		cutPowerAndDamageState(l.t, h)
		do(l.t, h, "launch", "--resume")
		l.must(h.StartDocker())
		l.awaitEndOfFlowsTo(h)
		l.flows.forgetResetsFrom(h)
	})
	if stop() {
		l.t.Fatalf("during the recovery, %v reached %v", web, db)
	}
	// The host has forgotten which container had which address.
	l.static += l.flows.reused - reused
	statusWarns(l.t, h, "the state file was damaged")

	l.step("restart the router on "+h.Name()+", which ends the notice", func() {
		l.must(syscall.Kill(routerPID(l.t, h), syscall.SIGTERM))
		do(l.t, h, "launch", "--resume")
	})
}

// awaitEndOfFlowsTo waits until the other hosts have ended the UDP flows from containers with rules to those addresses
// of h that have a new holder. That can take 5 s, which the hold normally covers, but a successor does not wait for
// it, and a host that has lost its state holds no address. The flows would not expire for two minutes.
func (l *projectLab) awaitEndOfFlowsTo(h *netlab.Host) {
	l.readDocker()
	holders := map[netip.Addr]string{}
	for _, r := range l.replicas {
		for network, addr := range r.addrs {
			holders[addr], holders[r.ipv6[network]] = r.id, r.id
		}
	}

	for _, flow := range l.flows.all {
		client, server, next := flow.client.current, flow.server.current, holders[flow.server.addr]
		guardedElsewhere := client != nil && client.host != h && l.rule(client.replica) != ""
		replaced := server != nil && next != "" && next != server.id
		if guardedElsewhere && replaced {
			what := fmt.Sprintf("%s has ended the flow to %v", client.host.Name(), flow.at(&flow.server))
			eventually(l.t, 10*time.Second, what, func() error { return client.host.Do(flow.checkUntracked) })
		}
	}
}

// checkUntracked returns an error if the current network namespace has a conntrack entry for the UDP flow.
func (flow *openFlow) checkUntracked() error {
	entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_ALL)
	for _, e := range entries {
		sent := e.Forward
		if sent.Protocol == syscall.IPPROTO_UDP && sent.DstPort == flow.port && sent.DstIP.Equal(flow.server.addr.AsSlice()) {
			return fmt.Errorf("conntrack has %v", e)
		}
	}
	return err
}

// searchFor keeps connecting to all addresses of a subnet, because a container may return with any of them. stop
// reports whether the one with the given ID has answered.
func searchFor(t *testing.T, from doer, subnet netip.Prefix, id string) (stop func() bool) {
	ctx, cancel := context.WithCancel(t.Context())
	var found atomic.Bool
	var all sync.WaitGroup

	ask := func(conn *os.File) {
		defer conn.Close()
		// A write waits for the connection.
		conn.SetWriteDeadline(time.Now().Add(silenceWait))
		conn.SetReadDeadline(time.Now().Add(stretched(answerWait)))
		if got, _ := getBody(conn, "/"); got == id {
			found.Store(true)
		}
	}

	// One thread opens all sockets. With a thread for each, the test's other calls to Do would wait for minutes.
	sweep := func() error {
		for addr := subnet.Addr().Next(); subnet.Contains(addr); addr = addr.Next() {
			fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			// The first write reports the result of the connect.
			_ = syscall.Connect(fd, &syscall.SockaddrInet4{Addr: addr.As4(), Port: 80})
			all.Go(func() { ask(os.NewFile(uintptr(fd), addr.String())) })
		}
		return nil
	}

	all.Go(func() {
		for range wait.Ticks(ctx, 2*silenceWait) {
			if err := from.Do(sweep); err != nil {
				t.Errorf("search %v: %v", subnet, err)
				return
			}
		}
	})
	return func() bool {
		cancel()
		all.Wait()
		return found.Load()
	}
}
