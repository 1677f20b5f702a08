package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// device is a laptop behind a NAT that runs wg-quick.
type device struct {
	*netlab.Host
	userspace string // wireguard-go, for a kernel without WireGuard
}

// newDevice prepares wg-quick. wg-quick prefers programs in its own directory, so a copy of it calls the fake
// resolvconf next to it and never the machine's. The fake writes to the device's private /run, and a mount in the
// device's namespace shows the result as /etc/resolv.conf.
func newDevice(t *testing.T, h, gateway *netlab.Host) *device {
	t.Helper()
	sh(t, h, `mkdir -m 700 /run/bin /run/conf
cp "$(command -v wg-quick)" /run/bin/
printf '%s\n' '#!/bin/sh' 'if [ "$1" = -a ]; then cat; fi >/run/resolv.conf' >/run/bin/resolvconf
chmod +x /run/bin/resolvconf
: >/run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf`)

	laptop := &device{Host: h}
	r, err := reportOf(gateway)
	if err != nil {
		t.Fatal(err)
	}
	if r.Router.Datapath != "kernel" {
		laptop.userspace = filepath.Join(t.TempDir(), "wireguard-go")
		build := exec.CommandContext(t.Context(), "go", "build", "-o", laptop.userspace, "golang.zx2c4.com/wireguard")
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("build wireguard-go: %v\n%s", err, out)
		}
	}
	return laptop
}

func (d *device) wgQuick(t *testing.T, verb, name string) {
	t.Helper()
	sh(t, d.Host, fmt.Sprintf("WG_QUICK_USERSPACE_IMPLEMENTATION=%s bash /run/bin/wg-quick %s /run/conf/%s.conf",
		d.userspace, verb, name))
}

func (d *device) up(t *testing.T, name, config string) {
	t.Helper()
	if err := d.WriteFile("/run/conf/"+name+".conf", []byte(config+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	d.wgQuick(t, "up", name)
}

// pingsSoon waits until a ping is answered. The C library resolves a name.
func pingsSoon(t *testing.T, from machine, args ...string) {
	t.Helper()
	eventually(t, 60*time.Second, "ping "+strings.Join(args, " "), func() error {
		_, _, err := from.Run(append([]string{"ping", "-4", "-n", "-c", "1", "-W", "1"}, args...)...)
		return err
	})
}

// configValue returns the first value of a key in a wg-quick file.
func configValue(t *testing.T, config, key string) string {
	t.Helper()
	m := regexp.MustCompile(`(?m)^` + key + ` = ([^,\n]+)`).FindStringSubmatch(config)
	if m == nil {
		t.Fatalf("no %s in:\n%s", key, config)
	}
	return m[1]
}

type listedClient struct {
	Name, State, Endpoint string
	LastHandshake         time.Time
	RxBytes, TxBytes      int64
}

func listClients(t *testing.T, h *netlab.Host) (all []listedClient) {
	t.Helper()
	if err := json.Unmarshal([]byte(do(t, h, "client", "ls", "--json")), &all); err != nil {
		t.Fatal(err)
	}
	return all
}

// udpSink listens on a port, and returns a function that fails the test if a datagram has arrived.
func udpSink(t *testing.T, at doer, what string, port int) (empty func()) {
	t.Helper()
	var c net.PacketConn
	if err := at.Do(func() (err error) { c, err = net.ListenPacket("udp", fmt.Sprint(":", port)); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return func() {
		t.Helper()
		c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		if _, from, err := c.ReadFrom(make([]byte, 10)); err == nil {
			t.Errorf("%s received a datagram from %v", what, from)
		}
	}
}

func sendDatagram(t *testing.T, at doer, from, to string) {
	t.Helper()
	err := at.Do(func() error {
		c, err := (&net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(from)}}).Dial("udp", to)
		if err != nil {
			return err
		}
		_, err = c.Write([]byte("hello"))
		return errors.Join(err, c.Close())
	})
	if err != nil {
		t.Fatalf("send from %s to %s: %v", from, to, err)
	}
}

// clientLab is a mesh of two hosts with a workload on each in the default subnet and in another, and a laptop.
type clientLab struct {
	gateway, other       *netlab.Host
	near, far            *workload
	nearApart, farApart  *workload
	laptop               *device
	nat, config, address string // the laptop's
	flags                []string
}

const apartSubnet = "10.40.1.0/24"

func attachApart(t *testing.T, h *netlab.Host, name string) *workload {
	t.Helper()
	w, err := h.Workload(name)
	if err != nil {
		t.Fatal(err)
	}
	x := &workload{Workload: w, host: h, container: "netns:" + w.NetNSPath()}
	x.addr = do(t, h, "attach", "net:"+apartSubnet, x.container)
	return x
}

// TestWireGuardClient connects a laptop behind a NAT with wg-quick and the generated file.
//
//weft:stage kernel-features
func TestWireGuardClient(t *testing.T) {
	netlab.Require(t, "root", "bash", "dig", "mount", "nft", "ping", "wg", "wg-quick")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "gateway", "other", "upstream")
	startUpstream(t, hs[2])
	l := &clientLab{gateway: hs[0], other: hs[1], flags: []string{"--dns-upstream", hs[2].Addr().String()}}
	// Docker's policy, and an exposed host, both stand between a client and the other hosts.
	sh(t, l.gateway, "nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'")
	launchMesh(t, hs[:2], l.flags...)
	do(t, l.gateway, "expose")
	l.near, l.far = attachWorkload(t, l.gateway, "near"), attachWorkload(t, l.other, "far")
	l.nearApart, l.farApart = attachApart(t, l.gateway, "near-apart"), attachApart(t, l.other, "far-apart")
	l.laptop = newDevice(t, behindNAT(t, lab, 1, "laptop", "masquerade fully-random"), l.gateway)
	l.nat = lab.Hosts()[3].Addr().String()

	l.config = sh(t, l.gateway, "umask 022; "+weft+" client add laptop >/run/laptop.conf; cat /run/laptop.conf")
	if mode := sh(t, l.gateway, "stat -c %a /run/laptop.conf"); mode != "600\n" {
		t.Errorf("the file has mode %s", mode)
	}
	l.address = netip.MustParsePrefix(configValue(t, l.config, "Address")).Addr().String()
	l.laptop.up(t, "laptop", l.config)

	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"reaches containers by name", l.reaches},
		{"is listed", l.isListed},
		{"is a source in access rules", l.isAllowed},
		{"is confined", l.isConfined},
		{"survives router restarts and a rotation", l.survivesRestarts},
		{"is reachable while idle after a stop", l.survivesStop},
		{"survives a reboot", l.survivesReboot},
		{"is removed", l.isRemoved},
		{"with its own key in other networks", l.otherNetworks},
		{"expires", l.expires},
		{"expires while the router is down", l.expiresWithoutRouter},
		{"is reported when the gateway loses its address", l.losesEndpoint},
	} {
		if !t.Run(step.name, step.run) {
			return
		}
	}
}

func (l *clientLab) reaches(t *testing.T) {
	for _, name := range []string{"near.weft.internal", "far.weft.internal", "far"} {
		pingsSoon(t, l.laptop, name)
	}

	for _, transport := range []string{"+notcp", "+tcp"} {
		for name, want := range map[string]string{"far.weft.internal": l.far.addr, "www.example.org": "192.0.2.53"} {
			eventually(t, 20*time.Second, "dig "+transport+" "+name, func() error {
				out, _, err := l.laptop.Run("dig", "+short", "+time=2", "+tries=1", transport, name)
				if err == nil && strings.TrimSpace(out) != want {
					err = fmt.Errorf("got %q, want %s", out, want)
				}
				return err
			})
		}
	}

	// This text needs full-sized packets in both directions.
	text := strings.Repeat("a", 100_000)
	for _, w := range []*workload{l.near, l.far} {
		reverses(t, w, ":3000", w.Name())
		eventually(t, 30*time.Second, "TCP to "+w.Name(), func() error {
			got, err := asks(l.laptop, w.addr+":3000", text)
			if err == nil && got != w.Name()+" "+text {
				err = fmt.Errorf("got %d bytes", len(got))
			}
			return err
		})
		// This ping is larger than the client's MTU.
		pingsSoon(t, w, "-s", "1350", "laptop")
	}
}

func (l *clientLab) isListed(t *testing.T) {
	eventually(t, 20*time.Second, "the traffic is counted", func() error {
		all := listClients(t, l.gateway)
		if len(all) != 1 {
			return fmt.Errorf("clients = %+v, want one", all)
		}
		switch client := all[0]; {
		case client.State != "connected":
			return fmt.Errorf("state = %q, want connected", client.State)
		case !strings.HasPrefix(client.Endpoint, l.nat+":"):
			return fmt.Errorf("endpoint = %q, want a port of %s", client.Endpoint, l.nat)
		case client.LastHandshake.IsZero():
			return errors.New("the client has no handshake")
		case min(client.RxBytes, client.TxBytes) < 200_000:
			return fmt.Errorf("%d bytes received and %d sent, want at least 200,000 each", client.RxBytes, client.TxBytes)
		}
		return nil
	})
	if out, stderr, _ := l.gateway.Run(weft, "doctor", "laptop"); !strings.Contains(out, "1 (1 connected)") {
		t.Errorf("weft doctor does not report one connected client:\n%s%s", out, stderr)
	}
	if out := do(t, l.gateway, "services"); strings.Contains(out, "laptop") {
		t.Errorf("the client is a service:\n%s", out)
	}

	public := do(t, l.gateway, "report") + sh(t, l.gateway, "cat /run/weft/router.log")
	for _, key := range []string{"PrivateKey", "PresharedKey"} {
		if strings.Contains(public, configValue(t, l.config, key)) {
			t.Errorf("the %s is in the report or the log", key)
		}
	}

	refused(t, l.gateway, []string{"client", "add", "laptop"}, "already has a client named laptop")
	refused(t, l.gateway, []string{"client", "add", "far"}, "the name far is in use")
	for _, h := range []*netlab.Host{l.gateway, l.other} {
		key := strings.TrimSpace(sh(t, h, "wg show weftwg public-key"))
		refused(t, l.gateway, []string{"client", "add", "copy", "--public-key", key}, "belongs to the host", h.Name())
	}
}

func (l *clientLab) isAllowed(t *testing.T) {
	for _, h := range []*netlab.Host{l.gateway, l.other} {
		db, err := h.Workload("db")
		if err != nil {
			t.Fatal(err)
		}
		addr := do(t, h, "attach", "--allow", "laptop:5432", "netns:"+db.NetNSPath())
		reverses(t, db, ":5432", "db")
		empty := udpSink(t, db, "a port that the rule omits", 5433)
		sendDatagram(t, l.laptop, l.address, addr+":5433")
		eventually(t, 30*time.Second, "the laptop reaches db on "+h.Name(), func() error {
			_, err := asks(l.laptop, addr+":5432", "hello")
			return err
		})
		empty()
		do(t, h, "detach", "netns:"+db.NetNSPath())
	}
}

// isConfined edits the laptop's own settings, which its user controls.
func (l *clientLab) isConfined(t *testing.T) {
	const port, hostAddr, neighbour = 4000, "192.168.49.1", "10.32.0.77"
	var r struct{ Router struct{ Control netip.Addr } }
	if err := json.Unmarshal([]byte(do(t, l.gateway, "report")), &r); err != nil {
		t.Fatal(err)
	}
	control := r.Router.Control
	sh(t, l.gateway, "ip addr add "+hostAddr+"/32 dev lo")
	sh(t, l.laptop.Host, fmt.Sprintf(`wg set laptop peer %s allowed-ips 0.0.0.0/0,::/0
ip addr add %s/32 dev laptop
ip addr add %v/48 dev laptop nodad
for to in %s 169.254.53.1 %v; do ip route add $to dev laptop; done`,
		configValue(t, l.config, "PublicKey"), neighbour, control.Next(), hostAddr, l.other.Addr()))

	var sinks []func()
	for name, at := range map[string]doer{
		"the gateway":                      l.gateway,
		"the gateway's LAN":                l.other,
		"near":                             l.near,
		"far":                              l.far,
		"another subnet on the gateway":    l.nearApart,
		"another subnet on the other host": l.farApart,
	} {
		sinks = append(sinks, udpSink(t, at, name, port))
	}

	server := configValue(t, l.config, "DNS")
	for _, to := range []string{l.nearApart.addr, l.farApart.addr, hostAddr, "169.254.53.1", server, l.other.Addr().String()} {
		sendDatagram(t, l.laptop, l.address, fmt.Sprint(to, ":", port))
	}
	for _, to := range []*workload{l.near, l.far} {
		sendDatagram(t, l.laptop, neighbour, fmt.Sprint(to.addr, ":", port))
	}
	// Members may ping the control address, and it has the gossip and relay ports.
	if _, _, err := l.laptop.Run("ping", "-c", "1", "-W", "1", control.String()); exitCode(err) != 1 {
		t.Errorf("ping the gateway's control address: %v, want no reply", err)
	}
	// This ping follows the datagrams.
	pingsSoon(t, l.laptop, l.far.addr)
	for _, empty := range sinks {
		empty()
	}
}

func (l *clientLab) survivesRestarts(t *testing.T) {
	ping, err := l.laptop.Start("ping", "ping", "-n", "-i", "0.02", l.far.addr)
	if err != nil {
		t.Fatal(err)
	}
	answered := func(n int) {
		t.Helper()
		n += lastAnswered(ping.Log())
		eventually(t, 30*time.Second, "pings are answered", func() error {
			if last := lastAnswered(ping.Log()); last < n {
				return fmt.Errorf("the last one is %d, want %d", last, n)
			}
			return nil
		})
	}
	answered(10)

	for range 2 {
		if err := syscall.Kill(routerPID(t, l.gateway), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		do(t, l.gateway, append([]string{"launch"}, l.flags...)...)
		answered(20)
	}
	do(t, l.gateway, "token", "--rotate")
	answered(60)

	if err := ping.Kill(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	ended(t, "ping", ping)
	allAnswered(t, ping.Log(), 0)
}

// The laptop sends only keepalives, which begin no handshake for two minutes.
func (l *clientLab) survivesStop(t *testing.T) {
	l.laptop.wgQuick(t, "down", "laptop")
	l.laptop.wgQuick(t, "up", "laptop")
	pingsSoon(t, l.near, l.address)
	// The rule drops the laptop's handshake initiations.
	sh(t, l.laptop.Host, "nft 'add table ip mute; add chain ip mute out { type filter hook output priority 0; };"+
		"add rule ip mute out udp dport 6783 udp length 156 drop'")
	do(t, l.gateway, "stop")
	do(t, l.gateway, append([]string{"launch"}, l.flags...)...)
	pingsSoon(t, l.near, l.address)
	sh(t, l.laptop.Host, "nft delete table ip mute")
}

func (l *clientLab) losesEndpoint(t *testing.T) {
	const spare = "198.51.100.7"
	sh(t, l.gateway, "ip address add "+spare+"/32 dev eth0")
	do(t, l.gateway, "client", "add", "tablet", "--network", apartSubnet, "--endpoint", spare)
	sh(t, l.gateway, "ip address del "+spare+"/32 dev eth0")

	out, _, _ := l.gateway.Run(weft, "doctor")
	hint := regexp.MustCompile(`weft client rm tablet && .* > tablet.conf`).FindString(out)
	if !strings.Contains(out, "client tablet names the endpoint "+spare+":6783") || hint == "" {
		t.Fatalf("weft doctor does not report the lost endpoint with a hint:\n%s", out)
	}

	sh(t, l.gateway, "cd /run && "+strings.ReplaceAll(hint, "weft client", weft+" client"))
	if out, _, _ := l.gateway.Run(weft, "doctor"); strings.Contains(out, spare) {
		t.Errorf("weft doctor after following its hint:\n%s", out)
	}
	if err := hasParts(do(t, l.gateway, "client", "ls"), " weft,"+apartSubnet+"\n", "never    "+apartSubnet); err != nil {
		t.Error(err)
	}
}

func (l *clientLab) survivesReboot(t *testing.T) {
	cutPower(t, []*netlab.Host{l.gateway})
	sh(t, l.gateway, "ip link del weftwg || true; ip link del weft; nft delete table inet weft")
	do(t, l.gateway, append([]string{"launch"}, l.flags...)...)
	// WireGuard would begin a new handshake after 15 s without a reply.
	l.laptop.wgQuick(t, "down", "laptop")
	l.laptop.wgQuick(t, "up", "laptop")
	pingsSoon(t, l.laptop, "far.weft.internal")
	pingsSoon(t, l.far, "laptop")
}

func (l *clientLab) isRemoved(t *testing.T) {
	empty := udpSink(t, l.far, "far", 4001)
	do(t, l.gateway, "client", "rm", "laptop")
	sendDatagram(t, l.laptop, l.address, l.far.addr+":4001")
	if peers := strings.Fields(sh(t, l.gateway, "wg show weftwg peers")); len(peers) != 1 {
		t.Errorf("the device has the peers %v", peers)
	}
	resolves(t, l.other, 10*time.Second, "laptop.weft.local")
	pingsSoon(t, l.near, l.far.addr)
	empty()
	// Every host has the rules for the public clients of published ports.
	left := strings.ReplaceAll(sh(t, l.gateway, "nft list table inet weft; ls /run/weft"), "public client", "")
	if strings.Contains(left, "client") {
		t.Errorf("the last client has left rules or reservations:\n%s", left)
	}
	refused(t, l.gateway, []string{"client", "rm", "laptop"}, `no client named "laptop"`)
	l.laptop.wgQuick(t, "down", "laptop")
}

func (l *clientLab) otherNetworks(t *testing.T) {
	keys := strings.Fields(sh(t, l.laptop.Host, "wg genkey | tee /run/conf/key; wg pubkey </run/conf/key"))
	connect := func(name string, flags ...string) (address string) {
		t.Helper()
		config := do(t, l.gateway, append([]string{"client", "add", name, "--public-key", keys[1],
			"--endpoint", "gateway"}, flags...)...)
		l.laptop.up(t, name, regexp.MustCompile(`# PrivateKey = .*`).ReplaceAllLiteralString(config, "PrivateKey = "+keys[0]))
		return netip.MustParsePrefix(configValue(t, config, "Address")).Addr().String()
	}

	do(t, l.other, "dns-add", l.farApart.addr, l.farApart.container, "-h", "far-apart.weft.local")
	address := connect("apart", "--network", apartSubnet)
	pingsSoon(t, l.laptop, l.nearApart.addr)
	pingsSoon(t, l.laptop, l.farApart.addr)
	// The DNS address is outside the client's network.
	pingsSoon(t, l.laptop, "apart.weft.internal")

	// It learns the names and addresses of its own network only.
	pingsSoon(t, l.laptop, "far-apart.weft.internal")
	for query, want := range map[string]string{
		"far-apart.weft.internal": "NOERROR", "-x " + l.farApart.addr: "NOERROR",
		"far.weft.internal": "NXDOMAIN", "-x " + l.far.addr: "NXDOMAIN",
	} {
		out, _, err := l.laptop.Run(append([]string{"dig"}, strings.Fields(query)...)...)
		if !strings.Contains(out, "status: "+want) {
			t.Errorf("dig %s: %v, want %s in:\n%s", query, err, want, out)
		}
	}

	// The default subnet contains the client's address, but the client is not in it.
	sh(t, l.laptop.Host, "wg set apart peer "+configValue(t, l.config, "PublicKey")+" allowed-ips 10.32.0.0/12;"+
		"ip route add 10.32.0.0/12 dev apart")
	sinks := []func(){udpSink(t, l.laptop, "the client", 4002)}
	for _, w := range []*workload{l.near, l.far} {
		sinks = append(sinks, udpSink(t, w, w.Name(), 4002))
		sendDatagram(t, l.laptop, address, w.addr+":4002")
		sendDatagram(t, w, w.addr, address+":4002")
	}
	pingsSoon(t, l.laptop, l.farApart.addr)
	for _, empty := range sinks {
		empty()
	}
	l.laptop.wgQuick(t, "down", "apart")
	do(t, l.gateway, "client", "rm", "apart")

	connect("both", "--network", "weft", "--network", apartSubnet)
	for _, w := range []*workload{l.near, l.far, l.nearApart, l.farApart} {
		pingsSoon(t, l.laptop, w.addr)
	}
}

func (l *clientLab) expires(t *testing.T) {
	do(t, l.gateway, "client", "add", "guest", "--expires", "1s")
	eventually(t, 20*time.Second, "only the guest is removed", func() error {
		all := listClients(t, l.gateway)
		peers := strings.Fields(sh(t, l.gateway, "wg show weftwg peers"))
		if len(all) != 1 || all[0].Name != "both" || len(peers) != 2 {
			return fmt.Errorf("clients %+v, peers %v", all, peers)
		}
		return nil
	})
	pingsSoon(t, l.laptop, "far.weft.internal")
}

// The kernel alone must end a flow that is already running, and that the fast path may have cached.
func (l *clientLab) expiresWithoutRouter(t *testing.T) {
	l.laptop.wgQuick(t, "down", "both")
	l.laptop.up(t, "visitor", do(t, l.gateway, "client", "add", "visitor", "--expires", "10s"))
	pingsSoon(t, l.laptop, l.near.addr)
	if err := syscall.Kill(routerPID(t, l.gateway), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}

	// A ping with a deadline ends successfully once it has had its count of replies.
	eventually(t, 30*time.Second, "the visitor is cut off", func() error {
		if _, _, err := l.laptop.Run("ping", "-n", "-i", "0.02", "-c", "20", "-w", "2", l.near.addr); err == nil {
			return errors.New("its pings are answered")
		}
		return nil
	})
	if _, _, err := l.laptop.Run("ping", "-c", "1", "-W", "1", l.far.addr); exitCode(err) != 1 {
		t.Errorf("ping a container on another host: %v, want no reply", err)
	}
	pingsSoon(t, l.near, l.far.addr)

	do(t, l.gateway, append([]string{"launch"}, l.flags...)...)
	l.laptop.wgQuick(t, "down", "visitor")
	l.laptop.wgQuick(t, "up", "both")
	pingsSoon(t, l.laptop, "far.weft.internal")
}
