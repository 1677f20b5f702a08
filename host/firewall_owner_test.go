package host

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// firewallLab is a host with all kinds of tables. Its client may reach only TCP port 80 of the server.
type firewallLab struct {
	*testHost
	server, client *space
	warnings       bytes.Buffer
}

func newFirewallLab(t *testing.T) *firewallLab {
	l := &firewallLab{testHost: newTestHost(t)}
	l.restart()
	l.apply()
	l.server, l.client = l.container("server", guardedAddr+"/12"), l.container("client", "10.32.0.1/12")
	l.client.run("ip", "route", "replace", testVIP, "via", BridgeAddr.String(), "dev", containerLink)
	l.server.identify("server")
	l.guard(allow("10.32.0.0/24", unix.IPPROTO_TCP, 80, 80))
	return l
}

// restart replaces the Host, as a new router process does.
func (l *firewallLab) restart() {
	if err := l.h.ReleaseTables(); err != nil {
		l.t.Fatal(err)
	}
	h := New(slog.New(slog.NewTextHandler(&l.warnings, &slog.HandlerOptions{Level: slog.LevelWarn})))
	l.t.Cleanup(func() { h.ReleaseTables() })
	l.h = h
	if err := h.SetServices([]Service{{Addr: netip.MustParseAddr(testVIP), Backends: addresses(guardedAddr)}}); err != nil {
		l.t.Fatal(err)
	}
}

func (h *testHost) ownTables() {
	h.t.Helper()
	var err error
	h.in(func() { err = h.h.OwnTables() })
	if errors.Is(err, errors.ErrUnsupported) {
		h.t.Skip("needs Linux 6.9")
	} else if err != nil {
		h.t.Fatal(err)
	}
	h.apply()
}

// repairs returns how many repairs were logged since the last call.
func (l *firewallLab) repairs() int {
	defer l.warnings.Reset()
	return strings.Count(l.warnings.String(), "repaired a firewall table")
}

// staysClosed sends denied packets continuously during an operation.
func (l *firewallLab) staysClosed(during func()) {
	l.t.Helper()
	heard := l.server.listen("0.0.0.0:9")
	var conn net.Conn
	var err error
	l.client.in(func() { conn, err = net.Dial("udp", guardedAddr+":9") })
	if err != nil {
		l.t.Fatal(err)
	}
	defer conn.Close()

	var sender sync.WaitGroup
	done := make(chan struct{})
	sender.Go(func() {
		for range 5_000_000 {
			select {
			case <-done:
				return
			default:
				conn.Write([]byte("x"))
			}
		}
	})

	func() {
		defer sender.Wait()
		defer close(done)
		during()
	}()
	if heard(moment) {
		l.t.Error("a denied packet passed")
	}
}

func TestOwnedTablesSurviveFlush(t *testing.T) {
	t.Parallel()
	l := newFirewallLab(t)
	c, err := l.client.connect("tcp", testVIP)
	if err != nil {
		t.Fatal(err)
	}
	tables := func() string { return l.sh("nft list tables | sort") }
	want := tables()
	check := func(after string) {
		t.Helper()
		l.run("nft", "flush ruleset")
		if got := tables(); got != want {
			t.Fatalf("after %s and a flush:\n%swant:\n%s", after, got, want)
		}
		if _, err := who(c); err != nil {
			t.Fatalf("after %s and a flush, the connection to the virtual IP: %v", after, err)
		}
	}

	l.staysClosed(func() {
		l.ownTables()
		check("an upgrade from tables without an owner")
		l.guard(allow("10.32.0.1/32", unix.IPPROTO_TCP, 80, 81))
		check("a change")
		l.container("other", "10.32.0.2/12") // changes some sets, and leaves others unread
		l.guard(allow("10.32.0.1/32", unix.IPPROTO_TCP, 80, 82))
		check("a container's start")
		if got := l.run("nft", "list", "set", "inet", "weft", "allowed-ranges-32"); !strings.Contains(got, "80-82 }") ||
			strings.Contains(got, "80-81") {
			t.Errorf("the changed set:\n%s", got)
		}

		handles := l.run("nft", "-a", "list", "chain", "inet", "weft", "guard")
		l.restart()
		if got := tables(); got != want {
			t.Fatalf("without a router:\n%swant:\n%s", got, want)
		}
		l.run("nft", "add table inet weft-next") // of a crash during an upgrade
		l.ownTables()
		check("a restart")
		if got := l.run("nft", "-a", "list", "chain", "inet", "weft", "guard"); got != handles {
			t.Errorf("the table was recreated:\n%swas:\n%s", got, handles)
		}
	})

	if _, err := l.try("nft", "flush set inet weft guarded"); err == nil {
		t.Error("another program can change the table")
	}
	if n := l.repairs(); n != 0 {
		t.Errorf("%d repairs were logged", n)
	}
}

// Stop and Remove work in the router and, after it has exited, in another process. So does an older release's Apply.
func TestOwnedTablesCanBeRemoved(t *testing.T) {
	t.Parallel()
	for _, offline := range []bool{false, true} {
		l := newFirewallLab(t)
		l.ownTables()
		if offline {
			l.restart()
			l.guard()
		}

		l.in(func() {
			if err := errors.Join(l.h.Stop(), l.h.Remove()); err != nil {
				t.Error(err)
			}
		})
		if left := l.run("nft", "list", "tables"); left != "" {
			t.Errorf("offline %t: tables remain after Remove:\n%s", offline, left)
		}
	}
}

func TestOwnedTableChangesKind(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	t.Cleanup(func() { h.h.ReleaseTables() })
	h.ownTables()

	extra := nft.Table{Family: nftables.TableFamilyINet, Suffix: "extra"}
	h.in(func() {
		extra.Chains = []nft.Chain{{Name: "broken", Rules: []nft.Rule{nft.NewRule("", nft.AddrIn(nft.Saddr, "missing"), nft.Drop)}}}
		if err := h.h.tables.Reconcile(extra); !errors.Is(err, unix.ENOENT) {
			t.Errorf("a rule without its set: %v", err)
		}
		extra.Chains = nil
		for _, s := range []nft.Set{nft.AddrSet("s", addresses("10.0.0.1")), prefixSet("s", parsePrefixes("10.0.0.0/8"))} {
			extra.Sets = []nft.Set{s}
			if err := h.h.tables.Reconcile(extra); err != nil {
				t.Error(err)
			}
		}
	})

	if got := h.sh("nft flush ruleset; nft list ruleset"); !strings.Contains(got, "10.0.0.0/8") ||
		strings.Contains(got, "-next") {
		t.Errorf("want the new set and no temporary table in the ruleset after a flush:\n%s", got)
	}
}

// Without an owner, as before Linux 6.9, each repair is logged, and nothing else is.
func TestRepairsAreLogged(t *testing.T) {
	t.Parallel()
	l := newFirewallLab(t)
	tables := strings.Count(l.run("nft", "list", "tables"), "\n")
	// The next change is incremental, as it is while Watch runs.
	l.in(func() {
		was := *l.h.lastConfig
		l.h.cache.config = &was
		l.h.cache.nftGeneration, _ = nft.Generation()
	})
	l.guard(allow("10.32.0.0/24", unix.IPPROTO_TCP, 80, 81))

	for _, c := range []struct {
		change string
		want   int
	}{
		{"add table inet other", 0},
		{"flush set inet weft guarded", 1},
		{"flush chain bridge weft prerouting; insert rule inet weft access accept", 2},
		{"flush ruleset", tables},
	} {
		l.run("nft", c.change)
		l.h.InvalidateCache()
		l.apply()
		if l.repairs() != c.want {
			t.Errorf("%s: want %d repairs", c.change, c.want)
		}
	}

	l.restart()
	l.run("nft", "flush ruleset")
	l.apply()
	if l.repairs() == 0 {
		t.Error("a flush while no router ran is not logged")
	}
}
