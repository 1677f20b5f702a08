package integration

import (
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// weft and dnsmasq give different answers for one name, which shows who has received a query.
const (
	contestedName = "printer.weft.internal"
	weftAnswer    = "192.0.2.7"
	dnsmasqAnswer = "192.0.2.99"

	gatewayAddr  = "169.254.53.1"
	conflictFile = "/var/lib/weft/port-53-conflict"
	runDnsmasq   = "dnsmasq --no-daemon --user= --conf-file=/dev/null --no-resolv --no-hosts --address=/#/" + dnsmasqAnswer
)

// startDnsmasq runs a command that ends in dnsmasq, and waits until that has bound its sockets.
func startDnsmasq(t *testing.T, h *netlab.Host, command string) (stop func()) {
	t.Helper()
	p, err := h.Start(fmt.Sprint("dnsmasq-", time.Now().UnixNano()), strings.Fields(command)...)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "dnsmasq starts", func() error {
		if log := p.Log(); !strings.Contains(log, "started, version") {
			return errText(log)
		}
		return nil
	})
	return func() {
		p.Kill(syscall.SIGKILL)
		<-p.Done()
	}
}

func addContestedName(t *testing.T, h *netlab.Host) {
	t.Helper()
	do(t, h, "dns-add", weftAnswer, "-h", "printer.weft.local")
	resolves(t, h, 20*time.Second, contestedName, weftAnswer)
}

// getsAnswer checks a server's answer over UDP and TCP. enter is a command prefix that selects a network namespace.
func getsAnswer(t *testing.T, h *netlab.Host, enter, server, want string) {
	t.Helper()
	for _, transport := range []string{"+notcp", "+tcp"} {
		query := fmt.Sprintf("%s dig +short +time=10 %s @%s %s", enter, transport, server, contestedName)
		if out, _ := outputOf(h, query); strings.TrimSpace(out) != want {
			t.Fatalf("%s prints %q, want %s", query, out, want)
		}
	}
}

func enterContainer(t *testing.T, h *netlab.Host, name string) string {
	t.Helper()
	return "nsenter -n -t " + docker(t, h, "inspect", "-f", "{{.State.Pid}}", name) + " "
}

func bindsPort53(t *testing.T, h *netlab.Host, want bool) {
	t.Helper()
	if sockets := sh(t, h, "ss -Hlntup sport = :53"); strings.Contains(sockets, gatewayAddr) != want {
		t.Fatalf("weft should bind port 53: %t, but the sockets are:\n%s", want, sockets)
	}
}

// dnsmasq has port 53 before weft is launched.
//
//weft:stage kernel-features
func TestPort53AfterDnsmasq(t *testing.T) {
	netlab.Require(t, "root", "bash", "dig", "dnsmasq", "mount", "nft", "nsenter", "ping", "ss", "wg", "wg-quick")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "laptop")
	h := hs[0]
	stop := startDnsmasq(t, h, runDnsmasq)
	sh(t, h, weft+" launch --no-port-mapping 2>&1 | grep 'leaves port 53.*dnsmasq'")
	outputHas(t, h, []string{"status"}, "Port53: left to other DNS servers")
	addContestedName(t, h)
	web := attachWorkload(t, h, "web")
	bothAnswer := func() {
		t.Helper()
		getsAnswer(t, hs[1], "", h.Addr().String(), dnsmasqAnswer)
		getsAnswer(t, h, "", gatewayAddr, weftAnswer)
		getsAnswer(t, h, "nsenter --net="+web.NetNSPath(), gatewayAddr, weftAnswer)
	}
	bothAnswer()

	// A reconciliation recognizes the rules, nft reads its own listing of them, and no setting has changed.
	const list = "nft -a -s list chain inet weft dns-to-socket"
	rules := sh(t, h, list)
	pid := routerPID(t, h)
	healthy(t, h)
	do(t, h, "launch", "--no-port-mapping")
	if sh(t, h, list) != rules || routerPID(t, h) != pid {
		t.Error("doctor or a repeated launch has replaced the rules or the router")
	}
	sh(t, h, list+" | sed 's/inet weft/inet copy/' | nft -c -f -")
	sh(t, h, "! grep port-53 /var/lib/weft/launch.json")

	// Unlike a veth, a tunnel carries real checksums.
	laptop := newDevice(t, hs[1], h)
	config := do(t, h, "client", "add", "laptop")
	laptop.up(t, "laptop", config)
	pingsSoon(t, laptop, web.addr)
	getsAnswer(t, hs[1], "", configValue(t, config, "DNS"), weftAnswer)
	resolvesWithoutChecksum(t, hs[1], configValue(t, config, "DNS"))

	// A stopped router's queries do not go to dnsmasq. At boot, weft then starts first.
	do(t, h, "stop")
	awaitScript(t, h, "dig +tries=1 @"+gatewayAddr+" example.org 2>&1 | grep 'connection refused'")
	stop()
	do(t, h, "launch", "--resume")
	startDnsmasq(t, h, runDnsmasq)
	resolves(t, h, 20*time.Second, contestedName, weftAnswer)
	bothAnswer()

	sh(t, h, "test -e "+conflictFile)
	do(t, h, "reset")
	sh(t, h, "test ! -e "+conflictFile)
}

func resolvesWithoutChecksum(t *testing.T, h *netlab.Host, server string) {
	t.Helper()
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_NO_CHECK, 1) })
	}}
	var conn net.Conn
	if err := h.Do(func() (err error) { conn, err = dialer.Dial("udp4", server+":53"); return err }); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := resolvesOn(conn, &container{name: "printer", addr: weftAnswer}, 30*time.Second); err != nil {
		t.Errorf("a query without a UDP checksum: %v", err)
	}
}

// weft has port 53 before dnsmasq is installed.
//
//weft:stage kernel-features
func TestPort53BeforeDnsmasq(t *testing.T) {
	netlab.Require(t, "root", "dig", "dnsmasq", "nft", "ss")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	// systemd-resolved binds this address too.
	freeStub := taken(t, h, "127.0.0.53:53")
	do(t, h, "launch", "--no-port-mapping")
	bindsPort53(t, h, true)
	sh(t, h, "! nft list table inet weft | grep dns-to-socket")
	addContestedName(t, h)
	sh(t, h, weft+" set --port-53 yes 2>&1 | grep 'error.*not auto, leave or take'")

	// A router that fails to start leaves no sockets behind for the next one.
	refused(t, h, []string{"set", "--dns-listen-address", gatewayAddr + ",127.0.0.53"}, "returned to the old")
	getsAnswer(t, h, "", gatewayAddr, weftAnswer)
	sh(t, h, "test ! -e "+conflictFile)
	customize(t, h)

	do(t, h, "set", "--port-53", "leave", "--dns-listen-address", gatewayAddr)
	bindsPort53(t, h, true)
	const publish = "weft expose --publish 53:web:53"
	runHint(t, h, hintFor(t, h, publish, "own DNS server, and by integration", "weft set"))
	freeStub()
	stop := startDnsmasq(t, h, runDnsmasq)
	getsAnswer(t, h, "", "127.0.0.1", dnsmasqAnswer)
	getsAnswer(t, h, "", gatewayAddr, weftAnswer)

	stop()
	runHint(t, h, publish)
	getsAnswer(t, h, "", gatewayAddr, weftAnswer)
}

func TestPort53OnNode(t *testing.T) {
	netlab.Require(t, "root", "dig")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	taken(t, h, ":53")
	runHint(t, h, hintFor(t, h, "weft launch --node", "weft takes the port as soon as it is free", "weft set"))
	addContestedName(t, h)
}

// A container publishes port 53. It answers the same clients with weft as it has on Docker's bridge alone.
//
//weft:stage any-docker
func TestPort53Published(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "dnsmasq", "nft", "nsenter", "ss")
	t.Parallel()
	// Without its proxy, an older Docker does not let containers reach a port that is published on another bridge.
	for flag, network := range map[string]string{"userland-proxy=true": "home", "userland-proxy=false": "bridge"} {
		t.Run(flag, func(t *testing.T) {
			o := netlab.HostOptions{Docker: true, DockerFlags: []string{"--" + flag}}
			testPort53Published(t, newHosts(t, newLab(t), o, "host1")[0], network)
		})
	}
}

func testPort53Published(t *testing.T, h *netlab.Host, network string) {
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	run := func(name, flags string) (enter string) {
		sh(t, h, "docker run -d --stop-signal KILL --name "+name+" "+flags+" busybox sleep 3600")
		return enterContainer(t, h, name)
	}

	docker(t, h, "network", "create", "home")
	published := "-p 53:53 -p 53:53/udp --network " + network
	stop := startDnsmasq(t, h, run("pihole", published)+runDnsmasq)
	client := run("client", "")
	docker0 := docker(t, h, "inspect", "-f", "{{.NetworkSettings.Networks.bridge.Gateway}}", "client")
	piholeAnswers := func() {
		t.Helper()
		getsAnswer(t, h, "", h.Addr().String(), dnsmasqAnswer)
		getsAnswer(t, h, client, docker0, dnsmasqAnswer)
	}
	piholeAnswers()

	do(t, h, "launch", "--no-port-mapping")
	hasNetwork(t, h)
	addContestedName(t, h)
	docker(t, h, "network", "create", "-d", "weft", "--ipam-driver", "weft", "--internal", "private")
	internal := run("internal", "--network private")
	sh(t, h, internal+"ip route add "+docker0+" via "+gatewayAddr)
	bothAnswer := func() {
		t.Helper()
		piholeAnswers()
		for _, enter := range []string{"", client, internal} {
			getsAnswer(t, h, enter, gatewayAddr, weftAnswer)
		}
		getsAnswer(t, h, internal, docker0, weftAnswer)
	}
	bothAnswer()
	customize(t, h)

	// weft answers on Docker's bridge while the other server is stopped.
	stop()
	docker(t, h, "stop", "pihole")
	getsAnswer(t, h, client, docker0, weftAnswer)

	// weft has the port first. The firewall admits only port 53, and makes all queries use conntrack.
	sh(t, h, `nft 'table inet own { chain input { type filter hook input priority 0; policy drop
		iif lo accept; ct state established,related accept; th dport 53 accept; }; }'`)
	do(t, h, "set", "--port-53", "take")
	sh(t, h, "test ! -e "+conflictFile+" && ! docker start pihole")
	followHint(t, h, "weft doctor pihole", "weft's own DNS server", "weft set")
	docker(t, h, "rm", "pihole")
	startDnsmasq(t, h, run("pihole", published)+runDnsmasq)
	bothAnswer()
	sh(t, h, "nft delete table inet own")
}

// weft leaves port 53 even if it cannot redirect queries, here because its other port is in use too.
//
//weft:stage any-docker
func TestPort53WithoutRedirect(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "dnsmasq", "nsenter", "ss")
	hs := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1")
	h := hs[0]
	taken(t, h, ":253")
	stop := startDnsmasq(t, h, runDnsmasq)
	withNetwork(t, hs)
	do(t, h, "dns-add", weftAnswer, "-h", "printer.weft.local")
	docker(t, h, "network", "create", "-d", "weft", "--ipam-driver", "weft", "--internal", "private")
	docker(t, h, "run", "-d", "--stop-signal", "KILL", "--name", "app", "--network", "private", "busybox", "sleep", "3600")

	app := enterContainer(t, h, "app")
	getsAnswer(t, h, app, "127.0.0.11", weftAnswer)
	for _, transport := range []string{"+notcp", "+tcp"} {
		sh(t, h, app+"dig +time=1 +tries=1 "+transport+" @"+gatewayAddr+" example.org 2>&1 | grep 'timed out'")
	}
	if args := do(t, h, "dns-args"); args != "" {
		t.Errorf("dns-args prints %q, although nothing listens there", args)
	}
	sh(t, h, weft+" client add laptop 2>&1 | grep 'cannot resolve mesh names'")
	do(t, h, "client", "rm", "laptop")

	stop()
	if d, text := doctor(t, h); len(d.wrong()) != 1 {
		t.Errorf("doctor should report one problem:\n%s", text)
	}
	bindsPort53(t, h, false)
	customize(t, h)
	const problem = "port 253 is in use"
	take := hintFor(t, h, "weft doctor", problem, "weft set --port-53")
	followHint(t, h, "weft doctor", problem, "weft set --dns-listen-address")
	runHint(t, h, take+" --reset dns-listen-address")
	getsAnswer(t, h, app, gatewayAddr, weftAnswer)
}
