package integration

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/kernellab"
	"weft/internal/netlab"
)

// clockLab has a workload and a client on cloud, which reach a workload on office and the LAN behind it.
type clockLab struct {
	cloud, office, lan *netlab.Host
	app, db            *workload
	laptop             *device
}

// TestClockSteps steps the wall clock under a running mesh. It runs itself in a VM, on kernel WireGuard. All hosts
// share the VM's clock, so after a step back each rejects the handshakes of any peer that has initiated one before.
func TestClockSteps(t *testing.T) {
	if !kernellab.Inside() {
		runClockStepsInGuest(t)
		return
	}

	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "cloud", "office", "laptop")
	clocks := &clockLab{cloud: hs[0], office: hs[1], lan: newLAN(t, lab, hs[1])}
	launchMesh(t, hs[:2], "--accept-routes")
	clocks.app = attachWorkload(t, clocks.cloud, "app")
	clocks.db = attachWorkload(t, clocks.office, "db")
	do(t, clocks.office, "expose", "--route", lanPrefix)
	clocks.laptop = newDevice(t, hs[2], clocks.cloud)
	clocks.laptop.up(t, "laptop", do(t, clocks.cloud, "client", "add", "laptop"))
	do(t, clocks.cloud, "client", "add", "visitor", "--expires", "8h")
	clocks.works(t)

	const week = 7 * 24 * time.Hour
	present := time.Now().Round(0)
	t.Log("a step forward, which only the visitor notices")
	clocks.ignoresStep(t, present.Add(week))

	t.Log("a step back")
	clocks.ignoresStep(t, present.Add(-week))
	for since, want := range map[string]bool{"10s": false, "1h": true} {
		if out := do(t, clocks.cloud, "events", "--since", since); strings.Contains(out, "client-add") != want {
			t.Errorf("the events of the last %s have not kept their age:\n%s", since, out)
		}
	}
	clocks.outlivesSessions(t)
	clocks.works(t)

	t.Log("a boot in 1970, and a step to the present")
	cutPower(t, []*netlab.Host{clocks.cloud})
	sh(t, clocks.cloud, "ip link del weftwg || true; ip link del weft; nft delete table inet weft")
	// The kernel refuses a time below its uptime.
	setClock(t, time.Unix(3600, 0))
	do(t, clocks.cloud, "launch", "--accept-routes")
	late := attachWorkload(t, clocks.cloud, "late")
	if late.addr == clocks.app.addr || late.addr == clocks.db.addr {
		t.Errorf("%s was allocated twice", late.addr)
	}
	clocks.works(t)
	clocks.ignoresStep(t, present)
}

func runClockStepsInGuest(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	programs := []string{"bash", "dig", "ip", "mount", "nft", "ping", "tc", "wg", "wg-quick"}
	netlab.Require(t, append(programs, "qemu-system-x86_64", kernellab.Image, "busybox")...)
	t.Parallel()
	runInGuest(t, kernellab.Guest{Programs: programs, Files: map[string]string{}, ContainerHost: true}, []string{t.Name()})
}

func setClock(t *testing.T, to time.Time) {
	t.Helper()
	if !kernellab.Inside() {
		t.Fatal("only the clock of a VM may be set")
	}
	at := unix.NsecToTimespec(to.UnixNano())
	if err := unix.ClockSettime(unix.CLOCK_REALTIME, &at); err != nil {
		t.Fatal(err)
	}
}

// works waits until all paths carry traffic.
func (l *clockLab) works(t *testing.T) {
	t.Helper()
	eventually(t, 90*time.Second, "all paths work", func() error {
		for path, loss := range l.lossOver(3) {
			if loss > 0 {
				return fmt.Errorf("%s loses %d%%", path, loss)
			}
		}
		return nil
	})
}

// lossOver pings over all paths concurrently, once a second, and returns the loss of each in percent.
func (l *clockLab) lossOver(seconds int) map[string]int {
	var mu sync.Mutex
	var pings sync.WaitGroup
	losses := map[string]int{}
	for name, from := range map[string]machine{"app": l.app, "laptop": l.laptop} {
		for _, to := range []string{l.db.addr, lanMachine} {
			pings.Go(func() {
				out, _, _ := from.Run("busybox", "ping", "-q", "-c", strconv.Itoa(seconds), "-W", "2", to)
				loss, err := strconv.Atoi(lossOf(out))
				if err != nil {
					loss = 100
				}

				mu.Lock()
				defer mu.Unlock()
				losses[name+" to "+to] = loss
			})
		}
	}

	pings.Wait()
	return losses
}

// ignoresStep sets the clock, and checks that traffic, routes, names and the client's state stay as they are.
func (l *clockLab) ignoresStep(t *testing.T, to time.Time) {
	t.Helper()
	routeChanges := func() int { return strings.Count(sh(t, l.cloud, "cat /run/weft/router.log"), "route changed") }
	before := routeChanges()
	echo := openEcho(t, l.lan, l.app)

	setClock(t, to)
	for path, loss := range l.lossOver(15) {
		if loss > 0 {
			t.Errorf("%s lost %d%%", path, loss)
		}
	}
	if err := echo(5 * time.Second); err != nil {
		t.Errorf("an open connection to the LAN: %v", err)
	}
	if after := routeChanges(); before == 0 || after != before {
		t.Errorf("the log has %d changes of routes, and had %d", after, before)
	}
	resolves(t, l.cloud, 0, "db.weft.local", l.db.addr)

	clients := listClients(t, l.cloud)
	if len(clients) != 1 || clients[0].State != "connected" {
		t.Fatalf("clients: %+v, want only the connected laptop", clients)
	}
	if age := time.Since(clients[0].LastHandshake); age < 0 || age > 3*time.Minute {
		t.Errorf("the laptop's handshake is listed as %v old", age)
	}
}

// outlivesSessions keeps pinging until the sessions have expired, and the router has had to reset a peer.
func (l *clockLab) outlivesSessions(t *testing.T) {
	t.Helper()
	const rounds, seconds = 4, 40 // a command is limited to two minutes
	lost := map[string]int{}
	for range rounds {
		for path, loss := range l.lossOver(seconds) {
			lost[path] += (loss*seconds + 99) / 100
		}
	}

	for path, n := range lost {
		t.Logf("%s lost %d of %d pings", path, n, rounds*seconds)
		if n > 15 {
			t.Errorf("%s did not recover promptly", path)
		}
	}
	if log := sh(t, l.cloud, "cat /run/weft/router.log"); !strings.Contains(log, "resetting the peer") {
		t.Errorf("no peer was reset:\n%s", log)
	}
}
