package integration

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestPathMTUDrops lowers the MTU of a hop between two hosts, first with ICMP errors and then without.
//
//weft:stage kernel-hosts
func TestPathMTUDrops(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "hop")
	hs, hop := hs[:2], hs[2]
	sh(t, hop, "for f in /proc/sys/net/ipv4/conf/*/send_redirects; do echo 0 >$f; done; echo 1 >/proc/sys/net/ipv4/ip_forward")
	for i, h := range hs {
		sh(t, h, fmt.Sprintf("ip route add %v via %v", hs[1-i].Addr(), hop.Addr()))
	}
	launchMesh(t, hs)
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	crosses(t, a, b, 30*time.Second)

	for _, h := range hs {
		sh(t, hop, fmt.Sprintf("ip route add %v dev eth0 mtu lock 1400", h.Addr()))
	}
	// The kernel's device lets the hop fragment. With the others, one packet is too little traffic for a
	// scheduled probe: only the ICMP error can lower the MTU.
	if r, err := reportOf(hs[0]); err != nil {
		t.Fatal(err)
	} else if r.Router.Datapath != "kernel" {
		if err := a.Do(func() error {
			c, err := net.Dial("udp4", b.addr+":9")
			if err != nil {
				return err
			}
			defer c.Close()
			_, err = c.Write(make([]byte, 1392))
			return err
		}); err != nil {
			t.Fatal(err)
		}
		eventually(t, 20*time.Second, "the ICMP error lowers the MTU", func() error {
			if out := do(t, hs[0], "logs"); !strings.Contains(out, "mtu=1328") {
				return errors.New(out)
			}
			return nil
		})
	}
	a.sends(t, b, 3<<20)
	b.sends(t, a, 3<<20)

	drop := func(mtu int) {
		t.Helper()
		for _, h := range hs {
			if err := lab.Impair(h, hop, netlab.Impairment{MTU: mtu}); err != nil {
				t.Fatal(err)
			}
		}
	}
	drop(1380)
	a.sends(t, b, 3<<20)

	// This time, the MTU drops while the path is idle.
	drop(1350)
	if out, _, _ := hs[0].Run(weft, "doctor", "host2"); strings.Count(out, "MTU 1280") != 2 {
		t.Errorf("doctor has not probed the path from both ends:\n%s", out)
	}
}
