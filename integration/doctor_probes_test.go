package integration

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// countsProbes returns a function that reports how many pings, and SYNs to port 80, a workload has received since.
func (w *workload) countsProbes(t *testing.T) func() (pings, syns int) {
	t.Helper()
	on(t, w, `nft 'table ip count { chain in { type filter hook input priority 0
		icmp type echo-request counter
		tcp dport 80 tcp flags syn counter
	}; }'`)
	return func() (pings, syns int) {
		t.Helper()
		counters := regexp.MustCompile(`packets \d+`).FindAllString(on(t, w, "nft list table ip count"), -1)
		if _, err := fmt.Sscanf(strings.Join(counters, " "), "packets %d packets %d", &pings, &syns); err != nil {
			t.Fatal(err)
		}
		return pings, syns
	}
}

// Only root on the source's host causes doctor's probes, and weft drops none of them.
func TestDoctorProbes(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig", "setpriv")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs, "--no-port-mapping", "--http-all-users")
	h, other := hs[0], hs[1]

	// The source has rules too, which the replies must pass.
	web, db, vault := attachWorkload(t, h, "web"), attachWorkload(t, other, "db"), attachWorkload(t, other, "vault")
	do(t, h, "attach", "--allow", "vault:1", web.container)
	do(t, other, "attach", "--allow", "web:80", vault.container)
	db.servesPorts(t, 80)
	vault.servesPorts(t, 80)
	settles(t, "web connects", allowed(web, db.addr+":80"), allowed(web, vault.addr+":80"))
	resolves(t, h, 20*time.Second, "vault.weft.local", vault.addr)
	received := db.countsProbes(t)

	t.Log("another member")
	if where := hintFor(t, other, "weft doctor web db:80 >/dev/null", "run this command on", "host"); where != h.Name() {
		t.Errorf("the hint names %s, want %s", where, h.Name())
	}
	do(t, other, "doctor", "host1")

	t.Log("another user")
	binary, err := os.ReadFile(weft)
	if err != nil {
		t.Fatal(err)
	}
	if err := h.WriteFile("/run/public-weft", binary, 0o755); err != nil {
		t.Fatal(err)
	}

	const nobody = "setpriv --reuid=65534 --regid=65534 --clear-groups "
	const get = nobody + "busybox wget -qO- http://127.0.0.1"
	for command, want := range map[string]string{
		nobody + "/run/public-weft doctor":                    "permission",
		nobody + "/run/public-weft doctor web db:80":          "permission",
		get + ":6784/doctor":                                  "403",
		get + ":6784'/doctor/access?source=web&target=db:80'": "403",
		get + ":6784/report":                                  db.addr,
		get + ":6782/metrics":                                 "weft_info",
	} {
		if out, _ := outputOf(h, command); !strings.Contains(out, want) {
			t.Errorf("%s: want %q in:\n%s", command, want, out)
		}
	}
	if pings, syns := received(); pings+syns > 0 {
		t.Errorf("another member or user has caused %d pings and %d SYNs", pings, syns)
	}

	t.Log("root")
	do(t, h, "expose")
	eventually(t, 20*time.Second, "the host connects", func() error {
		_, _, err := h.Run("busybox", "nc", "-w", "2", db.addr, "80")
		return err
	})

	dropped := func() (text string) {
		for _, h := range hs {
			text += on(t, h, get+":6782/metrics | grep ^weft_dropped_packets_total") + "\n" + do(t, h, "denied", "--json") + "\n"
		}
		return text
	}
	droppedBefore := dropped()
	_, synsBefore := received()

	explains(t, h, "web", "db:80", true, "is answered")
	explains(t, h, "host1", "db:80", true, "is answered")
	explains(t, h, "web", "db:81", true, "nothing listens there")
	explains(t, h, "web", "vault:80", true, "is answered")
	explains(t, h, "web", "vault:81", false, "is denied")
	if out := do(t, h, "doctor"); strings.Contains(out, "??") {
		t.Errorf("doctor has lost its pings:\n%s", out)
	}
	if pings, syns := received(); pings < 2 || syns-synsBefore < 2 {
		t.Errorf("db has received %d pings and %d SYNs, want both from web and from host1", pings, syns-synsBefore)
	}
	if after := dropped(); after != droppedBefore {
		t.Errorf("weft has dropped probes; before:\n%safter:\n%s", droppedBefore, after)
	}
}
