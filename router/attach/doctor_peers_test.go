package attach

import (
	"net/netip"
	"testing"
	"time"

	"weft/api/report"
)

func TestProbeTimeoutGrowsWithTheRTT(t *testing.T) {
	for rtt, want := range map[time.Duration]time.Duration{
		0:               2500 * time.Millisecond,
		2 * time.Second: 6500 * time.Millisecond,
		time.Minute:     8500 * time.Millisecond,
	} {
		peers := Peers(report.Report{
			Router: report.Router{
				Peers:       []report.Peer{{ID: "far", Established: true}},
				Connections: []report.Connection{{Peer: "far", RTT: rtt}, {Peer: "other", RTT: time.Second}},
			},
			DNS: &report.DNS{Entries: []report.DNSEntry{
				{Name: "db", Type: "A", Address: netip.MustParseAddr("10.32.0.5"), Container: "db", Peer: "far"},
			}},
		}, nil)
		if got := probeTimeout(peers); got != want {
			t.Errorf("at an RTT of %v, the timeout is %v, want %v", rtt, got, want)
		}
	}
}

func TestGuardedContainersAreNotProbed(t *testing.T) {
	db, web := netip.MustParseAddr("10.32.0.5"), netip.MustParseAddr("10.32.0.6")
	peers := Peers(report.Report{
		Router: report.Router{ID: "self"},
		DNS: &report.DNS{Entries: []report.DNSEntry{
			{Name: "db", Type: "A", Address: db, Container: "db", Peer: "self"},
			{Name: "web", Type: "A", Address: web, Container: "web", Peer: "self"},
		}},
	}, map[netip.Addr]bool{db: true})
	if len(peers) != 1 || peers[0].Addr != web {
		t.Errorf("the targets are %v, want only %v", peers, web)
	}
}
