package integration

import (
	"encoding/binary"
	"net"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/internal/netlab"
)

// udpFlow is a pair of UDP sockets in two workloads.
type udpFlow struct{ from, to *net.UDPConn }

func newUDPFlow(t *testing.T, from, to *workload) udpFlow {
	t.Helper()
	var flow udpFlow
	err := to.Do(func() (err error) {
		flow.to, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(to.addr)})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { flow.to.Close() })

	if err := from.Do(func() (err error) { flow.from, err = net.ListenUDP("udp4", nil); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { flow.from.Close() })
	return flow
}

func (f udpFlow) send(n uint64) error {
	_, err := f.from.WriteTo(binary.BigEndian.AppendUint64(nil, n), f.to.LocalAddr())
	return err
}

func (f udpFlow) receive(within time.Duration) (uint64, error) {
	var b [8]byte
	_ = f.to.SetReadDeadline(time.Now().Add(within))
	_, err := f.to.Read(b[:])
	return binary.BigEndian.Uint64(b[:]), err
}

// wantCached sends bursts of packets, all of which must arrive, and checks whether any bypass each host's firewall.
func wantCached(t *testing.T, cached bool, from, to *workload) {
	t.Helper()
	const bursts, size = 8, 25
	hosts := map[*netlab.Host]bool{from.host: true, to.host: true}
	for h := range hosts {
		sh(t, h, "nft 'add table ip count; flush table ip count; add chain ip count c { type filter hook forward priority 0; };"+
			" add rule ip count c meta l4proto udp counter'")
	}

	flow := newUDPFlow(t, from, to)
	for range bursts {
		for range size {
			if err := flow.send(0); err != nil {
				t.Fatal(err)
			}
		}
		for range size {
			if _, err := flow.receive(time.Minute); err != nil {
				t.Fatalf("from %s to %s: %v", from.Name(), to.Name(), err)
			}
		}
	}

	for h := range hosts {
		out, _, err := h.Run("nft", "list", "table", "ip", "count")
		count := regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(out)
		if count == nil {
			t.Fatalf("read the counter: %v\n%s", err, out)
		}
		if seen, _ := strconv.Atoi(count[1]); seen < bursts*size != cached {
			t.Errorf("from %s to %s: the firewall of %s saw %d of %d packets, want cached = %t",
				from.Name(), to.Name(), h.Name(), seen, bursts*size, cached)
		}
	}
}

// wantCutOff runs a command beside a flow, and checks that nothing arrives that was sent after it returned.
func wantCutOff(t *testing.T, from, to *workload, command ...string) {
	t.Helper()
	flow := newUDPFlow(t, from, to)
	var sent, arrived atomic.Uint64
	var running sync.WaitGroup
	defer running.Wait()
	defer flow.from.Close()
	defer flow.to.Close()
	running.Go(func() {
		for n, err := flow.receive(time.Hour); err == nil; n, err = flow.receive(time.Hour) {
			arrived.Store(max(arrived.Load(), n))
		}
	})
	running.Go(func() {
		for flow.send(sent.Add(1)) == nil {
			time.Sleep(5 * time.Millisecond) // the packet rate
		}
	})

	reaches := func(counter *atomic.Uint64, n uint64) func() error {
		return func() error {
			if counter.Load() < n {
				return errText("not yet")
			}
			return nil
		}
	}
	eventually(t, 30*time.Second, "packets arrive", reaches(&arrived, 5))

	do(t, to.host, command...)
	last := sent.Load()
	eventually(t, 30*time.Second, "more packets are sent", reaches(&sent, last+30))
	if n := arrived.Load(); n > last {
		t.Errorf("weft %s returned at packet %d, but packet %d arrived", command[0], last, n)
	}
}

func wantFastPath(t *testing.T, h *netlab.Host, state string) {
	t.Helper()
	if got := fastPathOf(t, h); got != state {
		t.Errorf("the fast path of %s is %q, want %q", h.Name(), got, state)
	}
}

// fastPathOf returns the state that `weft status` shows.
func fastPathOf(t *testing.T, h *netlab.Host) string {
	t.Helper()
	out := do(t, h, "status")
	state := regexp.MustCompile(`FastPath: (.+)`).FindStringSubmatch(out)
	if state == nil {
		t.Fatalf("status lacks FastPath:\n%s", out)
	}
	return state[1]
}

// wantNoFilters checks that no interface has the fast path's qdisc.
func wantNoFilters(t *testing.T, h *netlab.Host) {
	t.Helper()
	if out, _, err := h.Run("tc", "qdisc"); err != nil || strings.Contains(out, "clsact") {
		t.Errorf("tc qdisc: %v; want no clsact:\n%s", err, out)
	}
}

// wantShaped gives a workload's host-side interface a root qdisc, and checks that a local sender cannot bypass it.
func wantShaped(t *testing.T, from, to *workload) {
	t.Helper()
	h := to.host
	// No shell: the virtual machine's runs BusyBox's ip and tc.
	links := cniOutput(t, h, "ip", "-o", "link")
	found := regexp.MustCompile(`(?m)(vwe[0-9a-f]+).* alias ` + regexp.QuoteMeta(to.container) + `$`).FindStringSubmatch(links)
	if found == nil {
		t.Fatalf("no interface has the alias %s:\n%s", to.container, links)
	}
	veth := found[1]

	cniOutput(t, h, "tc", "qdisc", "add", "dev", veth, "root", "pfifo", "limit", "1000")
	answers(t, h, "FastPath: partly active: .*"+veth, weft, "status")
	wantCached(t, false, from, to)

	cniOutput(t, h, "tc", "qdisc", "del", "dev", veth, "root")
	answers(t, h, "FastPath: active", weft, "status")
	wantCached(t, true, from, to)
}

// The flag is explicit, so that this test also covers the virtual machine's kernel.
func TestFastPath(t *testing.T) {
	netlab.Require(t, "root", "nft", "tc")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	h := hs[0]
	launchMesh(t, hs[:1], "--fast-path")
	if err := hs[1].WriteFile("/run/token", []byte(do(t, h, "token")), 0o600); err != nil {
		t.Fatal(err)
	}
	do(t, hs[1], "launch", "--fast-path", "--token-file", "/run/token", h.Addr().String())
	a, b, remote := attachWorkload(t, h, "a"), attachWorkload(t, h, "b"), attachWorkload(t, hs[1], "remote")
	a.eventuallyPings(t, remote.addr, 3)
	everywhere := func(cached bool) {
		t.Helper()
		wantCached(t, cached, a, b)
		wantCached(t, cached, a, remote)
	}

	wantFastPath(t, h, "active")
	everywhere(true)
	wantShaped(t, a, b)

	killRouter(t, h)
	everywhere(true)
	do(t, h, "launch", "--resume")
	everywhere(true)

	wantCutOff(t, a, b, "attach", "--allow", "192.0.2.0/24", b.container)
	do(t, h, "attach", "--remove-allow", b.container)

	killRouter(t, h)
	sh(t, h, "WEFT_FAST_PATH=false "+weft+" launch")
	wantFastPath(t, h, "inactive: disabled by --fast-path=false")
	wantNoFilters(t, h)
	wantCached(t, false, a, b)

	do(t, h, "stop")
	do(t, h, "launch", "--resume", "--fast-path")
	wantCached(t, true, a, b)

	do(t, h, "stop")
	wantNoFilters(t, h)
	wantCached(t, false, a, b)
}

// The setting in /etc/default/weft starts the fast path on a running host, and keeps it off through a stop.
func TestFastPathSettingInFile(t *testing.T) {
	netlab.Require(t, "root", "nft", "tc")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	set := func(value string) {
		sh(t, h, "mkdir -p /etc/default; echo WEFT_FAST_PATH="+value+" >/etc/default/weft")
	}
	set("false")
	do(t, h, "launch")
	a, b := attachWorkload(t, h, "a"), attachWorkload(t, h, "b")

	for _, on := range []bool{true, false} {
		set(strconv.FormatBool(on))
		killRouter(t, h)
		do(t, h, "launch", "--resume")
		wantCached(t, on, a, b)
	}

	do(t, h, "stop")
	do(t, h, "launch", "--resume")
	wantNoFilters(t, h)
	wantCached(t, false, a, b)
}
