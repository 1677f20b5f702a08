package integration

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// ipv6Server is the script of a container that records the addresses that it has at startup, and serves its hostname.
const ipv6Server = "ip -o addr >/tmp/addrs; hostname >/tmp/index.html; exec httpd -f -h /tmp"

const ipv6Project = `
services:
  web:
    image: busybox
    command: sh -c '` + ipv6Server + `'
    restart: always
    stop_grace_period: 0s
networks:
  default: {driver: weft, ipam: {driver: weft}, enable_ipv6: %t}
`

// ipv6Of returns the IPv6 address that belongs to an IPv4 address in the mesh's /96.
func ipv6Of(prefix netip.Prefix, addr netip.Addr) netip.Addr {
	return netip.AddrFrom16([16]byte(append(prefix.Addr().AsSlice()[:12], addr.AsSlice()...)))
}

func ipv6Range(t *testing.T, h *netlab.Host) netip.Prefix {
	t.Helper()
	found := regexp.MustCompile(`IPv6Range: (fd\S+/96)`).FindStringSubmatch(do(t, h, "status"))
	if found == nil {
		t.Fatalf("the status of %s has no IPv6 range", h.Name())
	}
	return netip.MustParsePrefix(found[1])
}

// allowIPv6Forwarding prepares hosts whose kernel cannot enable forwarding for single interfaces.
func allowIPv6Forwarding(t *testing.T, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		sh(t, h, "cd /proc/sys/net/ipv6/conf/all; test -e force_forwarding || echo 1 >forwarding")
	}
}

// inspected is a running container, as `docker inspect` describes it.
type inspected struct {
	dockerContainer
	pid, hostname string
	ipv4, ipv6    string // on its only network; ipv6 may be empty
}

func inspect(t *testing.T, h *netlab.Host, name string) inspected {
	t.Helper()
	const format = "{{.State.Pid}} {{.Config.Hostname}} " +
		"{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}"
	f := append(strings.Fields(strings.TrimSuffix(docker(t, h, "inspect", "-f", format, name), "invalid IP")), "", "")
	return inspected{dockerContainer{&container{host: h, name: name}}, f[0], f[1], f[2], f[3]}
}

// resolvesTo waits until the container gets exactly these answers to a query in the syntax of dig.
func (c inspected) resolvesTo(t *testing.T, query string, want ...string) {
	t.Helper()
	slices.Sort(want)
	eventually(t, 20*time.Second, fmt.Sprintf("%s resolves %s to %v", c.name, query, want), func() error {
		out, stderr, err := script(c.host, "nsenter -t "+c.pid+" -n dig +short +tries=1 @127.0.0.11 "+query)
		if got := slices.Sorted(slices.Values(strings.Fields(out))); err != nil || !slices.Equal(got, want) {
			return fmt.Errorf("got %v: %w %s", got, err, stderr)
		}
		return nil
	})
}

// startedDualStack checks that Docker shows the container's IPv6 address, and that its process had it from the start.
func (c inspected) startedDualStack(t *testing.T, prefix netip.Prefix) {
	t.Helper()
	if want := ipv6Of(prefix, netip.MustParseAddr(c.ipv4)).String(); c.ipv6 != want {
		t.Fatalf("Docker on %s shows the address %q for %s, want %s", c.host.Name(), c.ipv6, c.name, want)
	}
	answers(t, c, "^"+c.hostname+"$", httpGet("["+c.ipv6+"]")...)
	if out, _, _ := c.Run("cat", "/tmp/addrs"); !strings.Contains(out, " "+c.ipv6+"/") {
		t.Errorf("%s on %s started without %s:\n%s", c.name, c.host.Name(), c.ipv6, out)
	}
}

// Dual-stack networks work between the current Docker release and an old one.
//
//weft:stage kernel-features
func TestIPv6(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "dig", "nsenter", nginxBinary)
	oldDocker := !testenv.InVM() // the VM has only the current release
	if oldDocker {
		netlab.Require(t, "old-docker")
	}

	lab := newLab(t)
	newHost := func(name, addr string, o netlab.HostOptions) *netlab.Host {
		o.Addr6 = netip.MustParsePrefix(addr)
		return newHosts(t, lab, o, name)[0]
	}
	hs := []*netlab.Host{
		newHost("host1", "2001:db8:48::1/64", netlab.HostOptions{Docker: true}),
		newHost("host2", "2001:db8:48::2/64", netlab.HostOptions{Docker: true, OldDocker: oldDocker}),
	}
	outside := newHost("outside", "2001:db8:48::3/64", netlab.HostOptions{})

	allowIPv6Forwarding(t, hs...)
	withNetwork(t, hs)
	customize(t, hs[0])
	waitPeers(t, hs...)

	t.Run("compose", func(t *testing.T) { testIPv6Compose(t, lab, hs) })
	t.Run("launch", func(t *testing.T) { testIPv6Launch(t, hs) })
	t.Run("refusals", func(t *testing.T) { testIPv6Refusals(t, hs[0]) })
	t.Run("foreign source", func(t *testing.T) { testForeignSource(t, hs[0]) })
	t.Run("egress", func(t *testing.T) { testIPv6Egress(t, hs[0], outside) })
}

// testIPv6Compose runs a dual-stack project and an IPv4-only one, with the same names, on hosts without --ipv6.
func testIPv6Compose(t *testing.T, lab *netlab.Lab, hs []*netlab.Host) {
	compose := func(h *netlab.Host, project, args string) string {
		t.Helper()
		file := filepath.Join(lab.Dir(), project+".yaml")
		if err := os.WriteFile(file, fmt.Appendf(nil, ipv6Project, project == "shop"), 0o600); err != nil {
			t.Fatal(err)
		}
		out, stderr, err := script(h, "docker-compose -p "+project+" -f "+file+" "+args)
		if err != nil {
			t.Fatalf("%s: docker-compose %s of %s: %v\n%s", h.Name(), args, project, err, stderr)
		}
		return strings.TrimSpace(out)
	}
	web := func(h *netlab.Host, project string) inspected {
		return inspect(t, h, docker(t, h, "ps", "-q", "--filter", "name="+project))
	}
	check := func() {
		t.Helper()
		shop := []inspected{web(hs[0], "shop"), web(hs[1], "shop")}
		for i, c := range shop {
			c.startedDualStack(t, ipv6Range(t, c.host))
			c.resolvesTo(t, "web AAAA", shop[0].ipv6, shop[1].ipv6)
			answers(t, c, "^"+shop[1-i].hostname+"$", httpGet("["+shop[1-i].ipv6+"]")...)
		}
		blog := web(hs[1], "blog")
		blog.resolvesTo(t, "web A", blog.ipv4)
		blog.resolvesTo(t, "web.weft.local AAAA")
		if out, _, _ := blog.Run("ip", "-6", "addr", "show", "ethwe"); blog.ipv6 != "" || out != "" {
			t.Errorf("a container of the IPv4-only project has IPv6: %s\n%s", blog.ipv6, out)
		}
	}

	compose(hs[1], "blog", "up -d")
	for _, h := range hs {
		compose(h, "shop", "up -d")
	}
	check()

	restartRouters(t, syscall.SIGKILL, 0, hs...)
	for _, h := range hs {
		if err := h.RestartDocker(); err != nil {
			t.Fatal(err)
		}
	}
	check()

	for _, args := range []string{"down", "up -d"} {
		for _, h := range hs {
			compose(h, "shop", args)
		}
	}
	check()
	healthy(t, hs[1])

	// A running container joins, from Docker's bridge and from another weft network.
	target := web(hs[0], "shop")
	docker(t, hs[1], "run", "-d", "--name", "guest", "busybox", "sleep", "1d")
	for _, name := range []string{"guest", web(hs[1], "blog").name} {
		docker(t, hs[1], "network", "connect", "shop_default", name)
		answers(t, dockerContainer{&container{host: hs[1], name: name}}, "^"+target.hostname+"$", httpGet("["+target.ipv6+"]")...)
		docker(t, hs[1], "rm", "-f", name)
	}

	docker(t, hs[0], "run", "-d", "--name", "declines", "--network",
		"name=shop_default,driver-opt=com.docker.network.endpoint.sysctls=net.ipv6.conf.IFNAME.disable_ipv6=1",
		"busybox", "sleep", "1d")
	target.resolvesTo(t, "declines A", inspect(t, hs[0], "declines").ipv4)
	target.resolvesTo(t, "declines AAAA")
	docker(t, hs[0], "rm", "-f", target.name, "declines")
}

// testIPv6Launch enables and disables --ipv6 while containers run.
func testIPv6Launch(t *testing.T, hs []*netlab.Host) {
	run := func(h *netlab.Host, name string) inspected {
		docker(t, h, "run", "-d", "--name", name, "--network", "weft", "busybox", "sh", "-c", ipv6Server)
		t.Cleanup(func() { docker(t, h, "rm", "-f", name) })
		return inspect(t, h, name)
	}
	relaunch := func(h *netlab.Host, flags ...string) {
		killRouter(t, h)
		do(t, h, append([]string{"launch", "--resume"}, flags...)...)
	}

	prefix := ipv6Range(t, hs[0])
	twin := func(addr string) string { return ipv6Of(prefix, netip.MustParseAddr(addr)).String() }
	client := run(hs[1], "client")
	server := attachWorkload(t, hs[0], "nginx")
	relaunch(hs[1], "--ipv6")
	client.resolvesTo(t, "client AAAA", twin(client.ipv4))
	client.resolvesTo(t, "nginx A", server.addr)
	client.resolvesTo(t, "nginx AAAA")

	relaunch(hs[0], "--ipv6", "--rewrite-inspect")
	dir := t.TempDir()
	config := "daemon off; master_process off; user root; pid " + dir + "/pid; events {} http { access_log off; "
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += kind + "_temp_path " + dir + "; "
	}
	config += "server { listen [::]:80 ipv6only=on; return 200 $remote_addr; } }"
	if err := os.WriteFile(dir+"/nginx.conf", []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Start("nginx", nginxBinary, "-e", "stderr", "-c", dir+"/nginx.conf"); err != nil {
		t.Fatal(err)
	}

	client.resolvesTo(t, "nginx AAAA", twin(server.addr))
	client.resolvesTo(t, "-x "+twin(server.addr), "nginx.weft.local.")
	answers(t, client, "^"+twin(client.ipv4)+"$", httpGet("["+twin(server.addr)+"]")...)
	// Unlike busybox, bash tries all addresses of a name.
	libc := attachWorkload(t, hs[1], "libc")
	answers(t, libc, "^"+twin(libc.addr)+"$", "bash", "-c", `exec 3<>/dev/tcp/nginx/80; echo GET / >&3; cat <&3`)

	for _, h := range hs {
		run(h, "late").startedDualStack(t, prefix)
	}
	testIPv6OptOut(t, hs, client)
	testIPv6Proxy(t, hs[0], prefix)

	answers(t, hs[0], `"`+twin(server.addr)+`/108"`, weft, "ps", "--json")
	answers(t, hs[0], `"`+twin(client.ipv4)+`"`, weft, "ps", "--all", "--json")
	if out := do(t, hs[0], "ps"); strings.Contains(out, "::") {
		t.Errorf("weft ps has more than Weave Net's fields:\n%s", out)
	}

	relaunch(hs[0], "--ipv6=false")
	client.resolvesTo(t, "nginx AAAA")
	answers(t, server, "^$", "ip", "-6", "addr", "show", "ethwe")
	server.eventuallyPings(t, client.ipv4, 1)
}

// testIPv6OptOut runs containers that disable IPv6 on hosts with --ipv6.
func testIPv6OptOut(t *testing.T, hs []*netlab.Host, client inspected) {
	for i, h := range hs {
		for _, network := range []string{"weft", "bridge"} {
			name := fmt.Sprint("ipv4-", network, i)
			docker(t, h, "run", "-d", "--name", name, "--network", network, "--sysctl", "net.ipv6.conf.all.disable_ipv6=1",
				"busybox", "sh", "-c", ipv6Server)
			c := inspect(t, h, name)
			if network == "bridge" {
				c.ipv4 = do(t, h, "attach", name)
			}

			client.resolvesTo(t, name+" A", c.ipv4)
			client.resolvesTo(t, name+" AAAA")
			answers(t, c, "^$", "ip", "-6", "addr", "show", "ethwe")
			// An old Docker release reveals the setting only after the start.
			if i == 0 {
				answers(t, c, "^0$", "sh", "-c", "test -e /tmp/index.html && grep inet6 /tmp/addrs | wc -l")
			}
			docker(t, h, "rm", "-f", name)
		}
	}
}

// testIPv6Proxy runs a container through the Docker API proxy, on a network that the proxy creates.
func testIPv6Proxy(t *testing.T, h *netlab.Host, prefix netip.Prefix) {
	said(t, h, `eval "$(weft env)"; docker run -d --name proxied -e WEFT_CIDR=net:10.33.9.0/24 busybox sh -c '`+ipv6Server+"'")
	c := inspect(t, h, "proxied")
	c.startedDualStack(t, prefix)
	if out := said(t, h, `eval "$(weft env)"; docker inspect proxied`); strings.Count(out, `"`+c.ipv6+`"`) != 2 {
		t.Errorf("--rewrite-inspect does not repeat %s:\n%s", c.ipv6, out)
	}
	docker(t, h, "rm", "-f", "proxied")
}

func testIPv6Refusals(t *testing.T, h *netlab.Host) {
	const create = "network create -d weft --ipam-driver weft --ipv6 "
	before := do(t, h, "report", "-f", "{{len .Attachments}}")
	static := ipv6Range(t, h).Addr().Next().String()
	for args, want := range map[string]string{
		create + "--subnet fd07::/64 x":                                "do not support a custom IPv6 subnet",
		create + "--ipv4=false x":                                      "cannot be IPv6-only",
		"run --rm --network shop_default --ip6 " + static + " busybox": "do not support --ip6",
	} {
		if _, stderr, err := script(h, "docker "+args); err == nil || !strings.Contains(stderr, want) {
			t.Errorf("docker %s: %v, want an error with %q:\n%s", args, err, want, stderr)
		}
	}
	answers(t, h, "^"+before+"$", weft, "report", "-f", "{{len .Attachments}}")
}

// testIPv6Egress follows doctor's hint for reaching a server outside the mesh, which also reveals IPv6 clients.
func testIPv6Egress(t *testing.T, h, outside *netlab.Host) {
	const server = "[2001:db8:48::3]:8000"
	sh(t, outside, "mkdir /run/www; echo outside >/run/www/index.html")
	if _, err := outside.Start("httpd", "busybox", "httpd", "-f", "-p", server, "-h", "/run/www"); err != nil {
		t.Fatal(err)
	}

	docker(t, h, "run", "-d", "--name", "ipv4", "--network", "shop_default", "-p", "0.0.0.0:2524:80", "busybox", "sleep", "1d")
	if out := do(t, h, "doctor"); !strings.Contains(unwrapped(out), "over IPv4 only") || strings.Contains(out, "try:") {
		t.Errorf("with a port on IPv4 only, want IPv4-only egress without advice, got:\n%s", out)
	}
	docker(t, h, "rm", "-f", "ipv4")

	const relay = "docker run --rm --network shop_default -p 2527:25 busybox true"
	hintFor(t, h, relay, "IPv6 clients of its published port 25/tcp", "enable IPv6 on docker_gwbridge")

	// An existing container is admitted.
	docker(t, h, "run", "-d", "--name", "out", "--stop-timeout", "0",
		"-p", "2525:80", "-p", "0.0.0.0:2526:81", "busybox", "httpd", "-f", "-vv")
	sh(t, h, "docker stop out; docker network disconnect bridge out; docker network connect shop_default out; docker start out")
	published := inspect(t, h, "out")
	const hidden = "container out: IPv6 clients of its published port 80/tcp appear with"
	answers(t, h, hidden, weft, "status")
	if out, err := outputOf(h, "weft doctor"); err == nil || !strings.Contains(unwrapped(out), hidden) {
		t.Errorf("doctor does not fail with %q: %v\n%s", hidden, err, out)
	}
	// Without a default route, a client falls back to IPv4 immediately.
	if _, stderr, _ := published.Run(httpGet(server)...); !strings.Contains(stderr, "Network is unreachable") {
		t.Errorf("without IPv6 on docker_gwbridge: %s", stderr)
	}

	command := hintFor(t, h, "weft doctor", "over IPv4 only", "docker network rm")
	runHint(t, h, "docker stop out && "+command+" && docker start out")
	stopsReporting(t, h, "weft doctor", "over IPv4 only")
	answers(t, published, "^outside$", httpGet(server)...)
	stopsReporting(t, h, "weft doctor", hidden)
	sh(t, h, relay)
	answers(t, outside, "404", "sh", "-c", "busybox timeout 10 busybox wget -O- http://[2001:db8:48::1]:2525/ 2>&1; true")
	answers(t, h, `\[2001:db8:48::3\]`, "sh", "-c", "docker logs out 2>&1")
}

// testForeignSource runs a VPN server that masquerades its clients only on eth0. A veth pair stands in for the VPN.
func testForeignSource(t *testing.T, h *netlab.Host) {
	for _, name := range []string{"vpn", "pihole"} {
		docker(t, h, "run", "-d", "--name", name, "--network", "weft", "--sysctl", "net.ipv4.ip_forward=1",
			"busybox", "sleep", "1d")
	}
	inVPN := "nsenter -n -t " + inspect(t, h, "vpn").pid + " "
	sh(t, h, "ip netns add phone && "+inVPN+`sh -ec 'ip link add wg0 type veth peer name tun0 netns phone
		ip addr add 10.8.0.1/24 dev wg0; ip link set wg0 up' &&
		ip netns exec phone sh -ec 'ip addr add 10.8.0.2/24 dev tun0; ip link set tun0 up; ip route add default via 10.8.0.1'`)

	ping := "ip netns exec phone busybox ping -c 1 -W 1 " + inspect(t, h, "pihole").ipv4
	const dropped = "container vpn has sent packets from 10.8.0.2 into the mesh"
	answers(t, h, dropped, "sh", "-c", ping+"; "+weft+" status")

	command := hintFor(t, h, "weft doctor", dropped, "iptables")
	sh(t, h, inVPN+strings.Replace(command, "CLIENT_SUBNET", "10.8.0.0/24", 1))
	answers(t, h, " 0% packet loss", "sh", "-c", ping)
	sh(t, h, "docker rm -f vpn pihole && ip netns del phone")
	stopsReporting(t, h, "weft doctor", dropped)
}
