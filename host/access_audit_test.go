package host

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

const auditedAddr = "10.32.0.2"

func (h *testHost) audit(addrs ...string) {
	h.t.Helper()
	h.c.Access.Audited = addresses(addrs...)
	h.apply()
}

// wantAudited checks the recorded flows, each written as "udp from 10.32.0.1 to 10.32.0.2:9". In a dual-stack test,
// their twins must be recorded too.
func (h *testHost) wantAudited(flows ...string) {
	h.t.Helper()
	protocols := map[uint8]string{unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp", unix.IPPROTO_ICMP: "icmp"}

	var got, want []string
	recorded, _ := h.denied()
	for _, d := range recorded {
		if d.Audited {
			got = append(got, fmt.Sprintf("%s from %v to %v", protocols[d.Proto], d.Source, netip.AddrPortFrom(d.Target, d.Port)))
		}
	}
	for _, flow := range flows {
		want = append(want, h.families(flow)...)
	}

	slices.Sort(got)
	slices.Sort(want)
	if diff := cmp.Diff(want, got); diff != "" {
		h.t.Errorf("audited flows (-want +got):\n%s", diff)
	}
}

// An audit lists exactly what access rules would have to allow.
//
//weft:stage other-nft
func TestAuditRecordsClients(t *testing.T) {
	t.Parallel()
	h, far := newTestHost(t), newTestHost(t)
	join(t, h.tunnel(), far.tunnel())
	h.apply()
	far.apply()
	server := h.container("server", auditedAddr+"/12")
	near, remote := h.container("near", "10.32.0.1/12"), far.container("remote", "10.40.0.1/12")
	server.echo(9)
	server.tellsSource()
	near.echo(9)
	near.tellsSource()
	h.audit(auditedAddr)
	h.setChangesNoRule()

	connect := func(from *space, to string) error {
		return from.inBoth("", to, func(_, to string) error {
			_, err := from.sourceAt("", to, patience)
			return err
		})
	}

	// These are no clients: replies, the ICMP error from a closed UDP port, and an attempt at a closed TCP port.
	server.reaches("10.32.0.1:9")
	if err := connect(server, "10.32.0.1:80"); err != nil {
		t.Fatal(err)
	}
	if server.ask("", "10.32.0.1:10", patience) == nil || connect(near, auditedAddr+":81") == nil {
		t.Fatal("a closed port answers")
	}
	remote.reaches("10.32.0.1:9")
	h.wantAudited()

	near.reaches(auditedAddr + ":9")
	if err := connect(remote, auditedAddr+":80"); err != nil {
		t.Fatal(err)
	}
	clients := []string{"udp from 10.32.0.1 to 10.32.0.2:9", "tcp from 10.40.0.1 to 10.32.0.2:80"}
	h.wantAudited(clients...)

	// The records outlast the router, and a saved ruleset that has them loads.
	h.restart()
	h.apply()
	h.wantAudited(clients...)
	newSpace(t).load(h.run("nft", "list", "ruleset"))
}

// An audit passes nothing that access rules, the isolation of subnets or another firewall drops, and does not record
// it.
func TestAuditOpensNothing(t *testing.T) {
	withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
		guarded, open := h.container("guarded", guardedAddr+"/16"), h.container("open", auditedAddr+"/16")
		client, apart := h.container("client", "10.32.0.1/16"), h.container("apart", "10.33.0.1/12")
		h.guard(allow("10.32.0.1/32", unix.IPPROTO_UDP, 9, 9))
		h.audit(auditedAddr, guardedAddr)
		h.nft("table inet other { chain last { type filter hook forward priority security; udp dport 11 drop; }; }")

		guarded.echo(9)
		atGuarded, atOpen, atFiltered := guarded.listen(":10"), open.listen(":10"), open.listen(":11")
		client.send("", guardedAddr+":10")
		apart.send("", auditedAddr+":10")
		client.send("", auditedAddr+":11")
		client.sh("ip route add 10.32.0.2 dev ethwe; ip neigh add 10.32.0.2 dev ethwe lladdr " + containerMAC(VethName("open")).String())
		client.send("", auditedAddr+":10")
		client.reaches(guardedAddr + ":9")

		for packet, arrived := range map[string]bool{
			"denied by rules":                 atGuarded(moment),
			"from another subnet, or bridged": atOpen(moment),
			"dropped by another firewall":     atFiltered(moment),
		} {
			if arrived {
				t.Errorf("a packet has arrived that is %s", packet)
			}
		}
		h.wantAudited("udp from 10.32.0.1 to 10.32.9.9:9")
	})
}

func TestAuditSeesThroughVirtualIP(t *testing.T) {
	withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
		client := h.container("client", "10.32.0.1/16")
		h.container("server", auditedAddr+"/16").identify("server")
		h.audit(auditedAddr)
		h.serve(addresses(auditedAddr), nil)

		client.replies("tcp", testVIP, 1)
		if err := client.icmp("10.32.0.1", auditedAddr, patience); err != nil {
			t.Fatal(err)
		}
		h.wantAudited("tcp from 10.32.0.1 to 10.32.0.2:80", "icmp from 10.32.0.1 to 10.32.0.2:0")
	})
}

// Only the set of addresses changes while some audit lasts, and the last one takes all its rules along.
func TestAuditComesAndGoes(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	client := h.container("client", "10.32.0.1/16")
	h.container("a", auditedAddr+"/16").echo(9)
	h.container("b", "10.32.0.3/16").echo(9)
	before := h.run("nft", "-s", "list", "ruleset")
	if strings.Contains(before, "audit") || strings.Contains(before, setSeen) {
		t.Errorf("a host without an audit has its rules:\n%s", before)
	}

	// Both addresses are tracked anyway, so only the audit differs.
	h.c.Tracked = addresses(auditedAddr, "10.32.0.3")
	h.audit(auditedAddr)
	h.h.cache.config = new(*h.h.lastConfig) // as while Watch runs
	h.c.Access.Audited = addresses("10.32.0.3")
	h.must(func() (err error) {
		if h.h.cache.nftGeneration, err = nft.Generation(); err != nil {
			return err
		}
		next := h.c
		next.derived = h.h.cache.config.derived
		done, err := h.h.applyIncrementally(next)
		if !done {
			t.Error("the change needs a full Apply")
		}
		return err
	})
	client.reaches(auditedAddr + ":9")
	client.reaches("10.32.0.3:9")
	h.wantAudited("udp from 10.32.0.1 to 10.32.0.3:9")

	h.c.Tracked = nil
	h.audit()
	if diff := cmp.Diff(before, h.run("nft", "-s", "list", "ruleset")); diff != "" {
		t.Errorf("the audit has left rules behind (-before +after):\n%s", diff)
	}
}

// The fast path has cached both flows before the audit begins.
func TestFastPathHidesNoClient(t *testing.T) {
	t.Parallel()
	l := newFlowLab(t, 2*patience)
	to := netip.MustParseAddrPort(auditedAddr + ":9")
	local := craftedPacket{end: 0, from: netip.MustParseAddrPort("10.32.0.1:7"), to: to, proto: unix.IPPROTO_UDP, size: 64}
	remote := local
	remote.end, remote.from = labTunnel, netip.MustParseAddrPort("10.32.1.1:7")
	packets := []craftedPacket{local, local, local, remote, remote, remote}

	l.send(packets...)
	if filtered := l.filtered(); filtered != 2 {
		t.Fatalf("%d packets took the normal path without an audit, want the first of each flow", filtered)
	}

	l.audit(auditedAddr)
	l.send(packets...)
	l.wantAudited("udp from 10.32.0.1 to 10.32.0.2:9", "udp from 10.32.1.1 to 10.32.0.2:9")
	recorded, _ := l.denied()
	for _, d := range recorded {
		if d.Packets != 3 {
			t.Errorf("%d packets from %v were recorded, want all 3", d.Packets, d.Source)
		}
	}
}

// The server of each open connection sends first, so conntrack alone would take it for the client.
func TestAuditKnowsClientsOfOpenConnections(t *testing.T) {
	for name, restart := range map[string]bool{"running router": false, "upgrade": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.apply()
			audited, peer := h.container("audited", auditedAddr+"/16"), h.container("peer", "10.32.0.1/16")
			h.c.Containers[0].NetNS = audited.path()
			outgoing, atPeer := tcpPair(t, audited, peer, "10.32.0.1")
			fromPeer, incoming := tcpPair(t, peer, audited, auditedAddr)

			if restart {
				h.restart()
			}
			h.audit(auditedAddr)

			for _, ends := range [][2]net.Conn{{atPeer, outgoing}, {incoming, fromPeer}} {
				for _, err := range []error{deliver(ends[0], ends[1], patience), deliver(ends[1], ends[0], patience), deliver(ends[0], ends[1], patience)} {
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			h.wantAudited("tcp from 10.32.0.1 to " + incoming.LocalAddr().String())
		})
	}
}

// A scan fills the audit's set. Its packets still arrive, and denials are still recorded.
func TestFullAudit(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	client := h.container("client", "10.32.0.1/16")
	h.container("guarded", guardedAddr+"/16")
	h.container("audited", auditedAddr+"/16").echo(9)
	h.guard()
	h.audit(auditedAddr)

	client.in(func() {
		conn := must(net.ListenUDP("udp4", nil))
		defer conn.Close()
		for port := range uint16(2 * MaxDenials) {
			conn.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(netip.MustParseAddr(auditedAddr), 1000+port))
		}
	})
	client.send("", guardedAddr+":9")
	client.reaches(auditedAddr + ":9")

	recorded, full := h.denied()
	denials := slices.DeleteFunc(slices.Clone(recorded), func(d Denial) bool { return d.Audited })
	if full || len(denials) != 1 || len(recorded) != MaxDenials+1 {
		t.Errorf("%d records, with the denials %v, full: %t; want %d flows and one denial", len(recorded), denials, full, MaxDenials)
	}
}
