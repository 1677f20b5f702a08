package doctor

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"weft/api/report"
)

// healthy returns the report of a host without problems in a mesh of three.
func healthy() Facts {
	return Facts{
		Program: "0.2.0",
		Report: report.Report{Version: "0.2.0",
			Router: report.Router{
				ID:       "a1",
				Nickname: "host1",
				Port:     6783,
				Peers: []report.Peer{{ID: "a1", Nickname: "host1", Self: true, State: "alive"}, {ID: "b2", Nickname: "host2", State: "alive", Endpoints: []string{"192.0.2.2:7000"}},
					{ID: "c3", Nickname: "host3", State: "alive"}},
				Connections: []report.Connection{{Peer: "b2", Nickname: "host2", State: "established", Path: "direct", MTU: 1420},
					{Peer: "c3", Nickname: "host3", State: "established", Path: "relay", Endpoint: "via host2", MTU: 1328}},
			},
			IPAM: &report.IPAM{Range: "10.32.0.0/12", Status: "ready", StatusDetail: report.IPAMState{Code: report.IPAMReady}},
			DNS:  &report.DNS{Addresses: []string{"169.254.53.1:53"}}},
		Disk:   Disk{Dir: "/var/lib/weft", Free: 2 << 30},
		Engine: Engine{API: "1.47"},
		Others: []Other{{Host: "host2", Version: "0.2.0", Ahead: time.Second}, {Host: "host3", Version: "0.1.0"}},
	}
}

func TestHealthyHost(t *testing.T) {
	rs := Examine(healthy())
	if n := Problems(rs); n > 0 || len(rs) < 10 {
		t.Errorf("%d things are wrong:\n%s", n, Render(rs))
	}
	for _, text := range []string{"host1\n", "weft 0.2.0; host3 runs 0.1.0", "1 direct, 1 relayed (host3)", "2 GiB free"} {
		if !strings.Contains(Render(rs), text) {
			t.Errorf("%q is missing in\n%s", text, Render(rs))
		}
	}
}

// After `weft rmpeer`, which doctor advises, the dead host is no longer reported.
func TestDeadHostTakenOver(t *testing.T) {
	f := healthy()
	f.Report.Router.Peers[1].State, f.Report.Router.Connections[0].State, f.Report.Router.Connections[0].Error = "failed", "failed", "no sign of life"
	f.Report.Router.Peers[1].TakenBy = "a1(host1)"
	f.Report.IPAM.Takeovers = []string{"a1(host1) took over from b2(host2) by force, without a majority"}
	if rs := Examine(f); Problems(rs) > 0 || !strings.Contains(Render(rs), "1 dead and taken over") {
		t.Errorf("want no problem, and \"1 dead and taken over\" in\n%s", Render(rs))
	}
	if text := Render(Examine(f)); !strings.Contains(text, "in a mesh of 2 hosts") {
		t.Errorf("the removed host still counts:\n%s", text)
	}
}

// Each cause gives a single finding, on the affected host, with a hint.
func TestEachCauseHasOneFinding(t *testing.T) {
	for name, tt := range map[string]struct {
		change     func(*Facts)
		host       string // empty: host1
		check      string
		text, says string // says is the expected hint
	}{
		"waiting": {func(f *Facts) { f.Report.Router.Waiting = []string{"host9:6783"} }, "", "mesh", "waiting: host9:6783", "weft connect"},
		"a notice": {func(f *Facts) {
			addNotices(&f.Report.Router, report.NoticeAddressLost, "weft detach web", "web is out of reach")
		}, "", "mesh", "web is out of reach", "weft detach web"},
		"a host of an old release": {func(f *Facts) {
			addNotices(&f.Report.Router, report.NoticeOldRelease, "upgrade that host", "c3(host3) is too old")
		}, "", "mesh", "c3(host3) is too old", "upgrade that host"},
		"an old router": {func(f *Facts) { f.Program = "0.3.0" }, "", "version", "runs weft 0.2.0, but the installed binary is 0.3.0", "systemctl restart weft"},
		"banned by a peer": {func(f *Facts) {
			f.OneWay = []string{"b2"}
			silent := report.Notice{Code: report.NoticeRouterDown, Message: "its router is not responding"}
			silent.SetCause(report.OneWayPath("b2"))
			f.Report.Router.AddNotices(silent)
		}, "", "udp", "packets from host2 arrive", "firewall of host2"},
		"gateway bridge on the Wi-Fi": {func(f *Facts) {
			subnet := netip.MustParsePrefix("172.18.0.0/16")
			f.Networks.Egress = Egress{Subnet: subnet, MTU: 1500, Overlap: subnet, OverlapDev: "wlan0", Free: netip.MustParsePrefix("10.64.0.0/20")}
		}, "", "egress", "172.18.0.0/16 on wlan0", "--subnet 10.64.0.0/20"},
		"a full disk":      {func(f *Facts) { f.Disk.Error = "no space left on device" }, "", "disk", "no space left", "df -h /var/lib/weft"},
		"nearly full disk": {func(f *Facts) { f.Disk.Free = 3 << 20 }, "", "disk", "3 MiB free", "df -h /var/lib/weft"},
		"engine": {func(f *Facts) { f.Engine = Engine{Error: "connection refused", Wanted: true} },
			"", "engine", "connection refused", "systemctl start docker"},
		"firewall": {func(f *Facts) {
			f.Errors = []Result{{Check: "firewall", Text: "packets are dropped by chain x", Try: "nft insert"}}
		}, "", "firewall", "chain x", "nft insert"},
		"DNS port": {func(f *Facts) { f.Errors = []Result{{Check: "names", Text: "taken by dnsmasq", Try: "stop dnsmasq"}} },
			"", "names", "taken by dnsmasq", "stop dnsmasq"},
		"no name server": {func(f *Facts) { f.Report.DNS.Addresses = nil }, "", "names", "not listening on any address", "weft logs"},
		"another error":  {func(f *Facts) { f.Errors = []Result{{Check: "network", Text: "add route: no"}} }, "", "network", "add route: no", "weft logs"},
		"overlap":        {func(f *Facts) { f.Overlaps = []string{"the mesh's 10.32.0.0/12 overlaps tun7"} }, "", "routes", "overlaps tun7", "change nothing; as a last resort"},
		"no addresses": {func(f *Facts) {
			f.Report.IPAM.SetState(report.IPAMState{Code: report.IPAMExhausted, Message: "waiting for IP(s)"})
		}, "", "addresses", "waiting for IP(s)", "weft status ipam"},
		"conflict": {func(f *Facts) { f.Report.IPAM.Conflicts = []string{"10.32.0.0/24 was seeded twice"} }, "", "addresses", "seeded twice", ""},
		"UDP, no way": {func(f *Facts) {
			f.Report.Router.Peers[1].Error = "no tunnel"
			f.Report.Router.Connections[0].State = "failed"
		},
			"", "udp", "UDP to host2 is blocked: there is no tunnel", "open UDP port 6783 here and 7000 on host2"},
		"UDP, by TCP": {func(f *Facts) { f.Report.Router.Connections[0].Path = "tcp" }, "", "udp", "falls back to TCP", "open UDP port 6783"},
		"dead host": {func(f *Facts) {
			f.Report.Router.Peers[1].State, f.Report.Router.Connections[0].State = "failed", "failed"
		}, "", "links", "host2 is not responding", "weft rmpeer host2"},
		"a dead host with a live namesake": {func(f *Facts) {
			r := &f.Report.Router
			r.Peers[1].State = "failed"
			r.Peers[1].Ambiguous = true
			r.Connections[0].State = "failed"
		}, "", "links", "b2(host2) is not responding", "weft rmpeer b2"},
		"a host that was dead at the start": {func(f *Facts) {
			f.Report.Router.Peers[1].State, f.Report.Router.Connections[0].State, f.Report.Router.Connections[0].Error = "unseen", "connecting", "no handshake yet"
		}, "", "links", "host2 is not responding", "weft rmpeer host2"},
		"no path": {func(f *Facts) {
			c := &f.Report.Router.Connections[0]
			c.State, c.Error, c.Tried = "connecting", "no path", []string{"192.0.2.2:7000"}
		}, "", "links", "no answer from 192.0.2.2:7000", "docs/paths.md"},
		"a target": {func(f *Facts) {
			f.Report.Router.Connections = append(f.Report.Router.Connections, report.Connection{Endpoint: "host9:6783", State: "retrying", Error: "nothing listens there"})
		}, "", "links", "host9:6783: nothing listens there", "weft forget host9:6783"},
		"MTU": {func(f *Facts) { f.Report.Router.Connections[0].MTU = 1200 }, "", "mtu", "1200 bytes", "at least 1360 bytes"},
		"clocks of two": {func(f *Facts) { f.Others[0].Ahead, f.Others[1].Error = -time.Hour, "no reply" },
			"host2", "clock", "1h0m0s behind that of host1", "timedatectl"},
		"this clock": {func(f *Facts) {
			f.Others = []Other{{Host: "host2", Version: "0.2.0", Ahead: time.Hour}, {Host: "host3", Version: "0.2.0", Ahead: time.Hour}}
		}, "host1", "clock", "1h0m0s behind those of the other hosts", "timedatectl"},
	} {
		t.Run(name, func(t *testing.T) {
			f := healthy()
			tt.change(&f)

			rs := Examine(f)
			wrong := slices.DeleteFunc(slices.Clone(rs), func(r Result) bool { return r.OK })
			host := "host1"
			if tt.host != "" {
				host = tt.host
			}
			if len(wrong) != 1 {
				t.Fatalf("want one problem from the check %s; got\n%s", tt.check, Render(wrong))
			}
			if wrong[0].Host != host {
				t.Errorf("Host = %v, want %v", wrong[0].Host, host)
			}
			if wrong[0].Check != tt.check {
				t.Errorf("Check = %v, want %v", wrong[0].Check, tt.check)
			}
			if !strings.Contains(wrong[0].Text, tt.text) {
				t.Errorf("Text = %q, want it to contain %q", wrong[0].Text, tt.text)
			}
			if !strings.Contains(wrong[0].Try, tt.says) {
				t.Errorf("Try = %q, want it to contain %q", wrong[0].Try, tt.says)
			}
		})
	}
}

// A firewall that may drop UDP is reported only if UDP does not get through.
func TestFirewallIsReportedOnlyIfUDPIsBlocked(t *testing.T) {
	f := healthy()
	f.Closing = []Result{{Check: "firewall", Text: "chain in may drop it", Try: "nft insert"}}
	if n := Problems(Examine(f)); n > 0 {
		t.Errorf("%d problems, though all is well", n)
	}

	f.Report.Router.Connections[0].Path = "tcp"
	if text := Render(Examine(f)); !strings.Contains(text, "chain in may drop it") {
		t.Errorf("it is not named:\n%s", text)
	}
}

func TestPath(t *testing.T) {
	p := Path{Host: "host2", Sent: 5, Connection: report.Connection{Path: "relay", Endpoint: "via host3", MTU: 1328}}
	if r := ExaminePath(p); r.OK || !strings.Contains(r.Text, "no ping replies from host2") {
		t.Errorf("ExaminePath without replies = %v, want the problem \"no ping replies from host2\"", r)
	}

	p.Answered, p.RTT = 2, 3*time.Millisecond
	if r := ExaminePath(p); r.OK || !strings.Contains(r.Text, "3 of 5") {
		t.Errorf("ExaminePath with 2 replies = %v, want the problem that 3 of 5 were lost", r)
	}

	p.Answered = 5
	if r := ExaminePath(p); !r.OK || r.Text != "to host2: via host3, 3.0 ms, MTU 1328" {
		t.Errorf("ExaminePath with all replies = %v, want OK with the relay, RTT and MTU", r)
	}
}

func TestStopped(t *testing.T) {
	disk := Disk{Dir: "/var/lib/weft", Free: 2 << 30}

	for _, tt := range []struct {
		s          Stopped
		check      string
		text, says string
	}{
		{Stopped{}, "router", "has not been launched", "weft launch"},
		{Stopped{KnowsMembers: true}, "router", "its token file is gone", "weft launch --resume --token-file -"},
		{Stopped{Launched: true, KnowsMembers: true}, "router", "was stopped", "weft start"},
		{Stopped{Launched: true, Unit: true}, "router", "was stopped", "systemctl start weft"},
		{Stopped{Launched: true, Crashed: true}, "router", "was killed", "weft start"},
		{Stopped{Launched: true, Crashed: true, Said: "index out of range"}, "router", "crashed: index out of range", "weft start"},
		{Stopped{Launched: true, Said: "listen: in use"}, "router", "exited: listen: in use", "weft start"},
		{Stopped{Launched: true, Said: "corrupt", Advised: "delete it"}, "router", "exited: corrupt", "delete it; to start the router: weft start"},
		{Stopped{Said: "listen: in use"}, "router", "first launch on this host failed: listen: in use", "the same weft launch"},
		{Stopped{Process: 17}, "router", "(process 17) is running but not responding", "kill -9 17"},
		{Stopped{Taken: []Taken{{Flag: "port", At: "TCP port 6783", Holder: "nginx (pid 9)"}}}, "port", "in use by nginx (pid 9)", "--port"},
		{Stopped{Kernel: "Linux 4.19 is too old"}, "kernel", "Linux 4.19", "Linux 5.6"},
		{Stopped{Device: "no TUN"}, "tunnel", "no TUN", "modprobe wireguard"},
		{Stopped{Device: "no TUN"}, "tunnel", "no TUN", "in an LXC container, its host must provide the device"},
	} {
		tt.s.Host, tt.s.Disk = "host1", disk
		rs := ExamineStopped(tt.s)
		if !slices.ContainsFunc(rs, func(r Result) bool {
			return !r.OK && r.Host == "host1" && r.Check == tt.check && strings.Contains(r.Text, tt.text) && strings.Contains(r.Try, tt.says)
		}) {
			t.Errorf("%+v: want a problem from the check %s, with %q and the hint %q; got\n%s",
				tt.s, tt.check, tt.text, tt.says, Render(rs))
		}
	}
}

// Text from other hosts can neither control the terminal nor break lines.
func TestRender(t *testing.T) {
	got := Render([]Result{{Host: "ho\x1b[31mst2", Check: "mesh", Text: strings.Repeat("word ", 60) + "\x1b]0;x\a\nfoo", Try: "weft\nlogs"}})
	for line := range strings.Lines(got) {
		if n := utf8.RuneCountInString(line); n > 100 {
			t.Errorf("a line has %d columns: %q", n, line)
		}
	}
	if strings.ContainsAny(got, "\x1b\a") || strings.Contains(got, "\nfoo") || !strings.Contains(got, "try: weft logs\n") {
		t.Errorf("Render = %q, want the hint, and no control character or injected line", got)
	}
}

func TestRenderForTerminal(t *testing.T) {
	results := []Result{Bad("disk", "the disk of this host has no space left",
		"free up space, or remount the file system: df -h /var/lib/weft/a/long/path")}
	const want = `  !!  disk       the disk of this host has no
                 space left
                 try: free up space, or remount
                      the file system:
                      df -h /var/lib/weft/a/long/path
`
	if got := RenderForTerminal(results, 48); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got := Render(results); !strings.Contains(got, results[0].Try) {
		t.Errorf("without a terminal, the hint is wrapped:\n%s", got)
	}
}

// Other hosts control this text.
func FuzzRender(f *testing.F) {
	f.Add("host2", "disk", "full\x1b[2J\n", "df\r")
	f.Fuzz(func(t *testing.T, host, check, text, try string) {
		got := Render([]Result{{Host: host, Check: check, Text: text, Try: try}, {Host: host, Check: check, OK: true}})
		if strings.ContainsFunc(got, func(r rune) bool { return r != '\n' && unicode.IsControl(r) }) {
			t.Errorf("Render = %q, want no control character but newlines", got)
		}
	})
}
