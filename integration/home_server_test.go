package integration

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Setups from home servers behave as on a Docker bridge, or doctor says why they cannot. The bridge proxy is the
// control for the network weft.
func TestHomeServerSetups(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "nft", "dig")
	lab := newLab(t)
	h := withNetwork(t, newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1"))[0]
	customize(t, h)
	tv := newHosts(t, lab, netlab.HostOptions{}, "tv")[0]
	docker(t, h, "network", "create", "proxy")

	t.Run("private service", func(t *testing.T) { prefersOwnProject(t, h) })
	t.Run("discovery", func(t *testing.T) { discoversOnLAN(t, h, tv) })
	t.Run("server on its hostname", func(t *testing.T) { explainsServerOnHostname(t, h) })
	t.Run("host network", func(t *testing.T) { connectsHostNetwork(t, h) })
}

// runWebServer starts a container that serves its name over HTTP. Its shell expands listen.
func runWebServer(t *testing.T, h *netlab.Host, name, listen, flags string) {
	t.Helper()
	sh(t, h, fmt.Sprintf("docker run -d --stop-signal KILL --name %[1]s %[2]s busybox "+
		"sh -c 'mkdir -p /www; echo %[1]s >/www/index.html; exec httpd -f -h /www -p %[3]s'", name, flags, listen))
}

// awaitOutput waits until a command prints a text.
func awaitOutput(t *testing.T, h *netlab.Host, command, text string) {
	t.Helper()
	eventually(t, 15*time.Second, command+" prints "+text, func() error {
		if out, err := outputOf(h, command); err != nil || !strings.Contains(unwrapped(out), text) {
			return errText(out)
		}
		return nil
	})
}

func prefersOwnProject(t *testing.T, h *netlab.Host) {
	// resolvesTo waits until a client resolves a name to exactly these endpoints, given as CONTAINER.NETWORK.
	resolvesTo := func(client, name string, endpoints ...string) {
		t.Helper()
		var want []string
		for _, e := range endpoints {
			container, network, _ := strings.Cut(e, ".")
			want = append(want, docker(t, h, "inspect", "-f", "{{.NetworkSettings.Networks."+network+".IPAddress}}", container))
		}
		slices.Sort(want)
		lookup := fmt.Sprintf("nsenter -n -t %s dig +short @127.0.0.11 %s", docker(t, h, "inspect", "-f", "{{.State.Pid}}", client), name)
		awaitOutput(t, h, `echo "<"$(`+lookup+` | LC_ALL=C sort)">"`, "<"+strings.Join(want, " ")+">")
	}

	runWebServer(t, h, "stranger", "80", "--network name=proxy,alias=app --network name=weft,alias=app")
	sh(t, h, "docker network create blog_default; docker network create -d weft --ipam-driver weft cloud_default")
	runWebServer(t, h, "own", "80", "--network name=blog_default,alias=app --network name=cloud_default,alias=app")
	runWebServer(t, h, "blog", "80", "-l com.docker.compose.project=blog --network blog_default --network proxy")
	resolvesTo("blog", "app", "own.blog_default")

	runWebServer(t, h, "cloud", "80", "-l com.docker.compose.project=cloud --network cloud_default --network proxy --network weft")
	resolvesTo("cloud", "app.weft", "stranger.weft")
	resolvesTo("cloud", "app.proxy", "stranger.proxy")
	resolvesTo("cloud", "app", "own.cloud_default")
	if text := healthy(t, h, "cloud"); strings.Contains(text, "NAME.NETWORK") {
		t.Errorf("doctor takes a private service for ambiguous:\n%s", text)
	}

	// A shared network counts again once the project's service has the name there too.
	docker(t, h, "network", "connect", "--alias", "app", "weft", "own")
	resolvesTo("cloud", "app", "own.cloud_default", "stranger.weft")
	docker(t, h, "network", "connect", "--alias", "app", "proxy", "own")
	resolvesTo("cloud", "app", "own.proxy", "stranger.proxy")
	awaitOutput(t, h, "weft doctor cloud", "networks: app (app.cloud_default or app.proxy or app.weft)")
	resolvesTo("cloud", "app.cloud_default", "own.cloud_default")
}

func discoversOnLAN(t *testing.T, h, tv *netlab.Host) {
	ssdp := &net.UDPAddr{IP: net.IPv4(239, 255, 255, 250), Port: 1900}
	var device listener
	err := tv.Do(func() error {
		link, err := net.InterfaceByName("eth0")
		if err == nil {
			device.UDPConn, err = net.ListenMulticastUDP("udp4", link, ssdp)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer device.Close()

	searches := func(when string) {
		t.Helper()
		pid := docker(t, h, "inspect", "-f", "{{.State.Pid}}", "assistant")
		eventually(t, 15*time.Second, "the search reaches the LAN "+when, func() error {
			sh(t, h, fmt.Sprintf(`nsenter -n -t %s bash -c 'printf "%s" >/dev/udp/%v/%d'`, pid, when, ssdp.IP, ssdp.Port))
			if !device.hears(when, time.Second) {
				return errText(docker(t, h, "exec", "assistant", "ip", "route"))
			}
			return nil
		})
	}

	lan := netip.PrefixFrom(h.Addr(), 24).Masked()
	docker(t, h, "network", "create", "-d", "macvlan", "-o", "parent=eth0", "--subnet", lan.String(),
		"--gateway", lan.Addr().Next().String(), "lan")
	runWebServer(t, h, "assistant", "80", "--network lan --network proxy")
	searches("beside a bridge")

	sh(t, h, "docker network disconnect proxy assistant; docker network connect weft assistant")
	searches("beside weft")
	docker(t, h, "restart", "assistant")
	searches("after a restart")
	awaitOutput(t, h, "docker exec assistant ip route get 224.2.2.3", "dev ethwe")

	docker(t, h, "network", "disconnect", "lan", "assistant")
	awaitOutput(t, h, "docker exec assistant ip route get 224.0.0.251", "dev ethwe")
	docker(t, h, "network", "connect", "lan", "assistant")
	searches("after it has joined the LAN last")
}

func explainsServerOnHostname(t *testing.T, h *netlab.Host) {
	const hostname = "$(hostname -i):3000"
	runWebServer(t, h, "bridged", hostname, "--network proxy -p 8001:3000")
	awaitOutput(t, h, "busybox wget -qO- http://127.0.0.1:8001", "bridged")

	runWebServer(t, h, "next", hostname, "--network weft -p 8002:3000")
	finds(t, h, []string{"next"}, "host1", "published", "-p does not reach TCP 3000", "listen on 0.0.0.0")
	if out, err := outputOf(h, "busybox wget -qO- http://127.0.0.1:8002"); err == nil {
		t.Errorf("a server on the mesh address answers outside the mesh: %s", out)
	}
	do(t, h, "attach", "--allow", "*:3000", "next")
	finds(t, h, []string{"next"}, "host1", "published", "-p does not reach", "outside the container's access rules")

	// Either part of the advice satisfies doctor.
	runWebServer(t, h, "wildcard", "0.0.0.0:3000", "--network weft -p 8003:3000")
	awaitOutput(t, h, "busybox wget -qO- http://127.0.0.1:8003", "wildcard")
	healthy(t, h, "wildcard")
	runWebServer(t, h, "unpublished", hostname, "--network weft --expose 3000")
	awaitOutput(t, h, "weft doctor unpublished", "accepts connections on TCP 3000")
}

func connectsHostNetwork(t *testing.T, h *netlab.Host) {
	runWebServer(t, h, "plex", "8100", "--network host")
	runWebServer(t, h, "sonarr", "8200", "--network weft")
	const problem = "uses the host's network"
	offer := hintFor(t, h, "weft doctor plex", problem, "weft expose --import")
	runHint(t, h, strings.NewReplacer("NAME", "media", "PORT", "8100").Replace(offer))
	awaitOutput(t, h, "docker exec sonarr wget -qO- http://media:8100", "plex")

	reach := hintFor(t, h, "weft doctor plex", problem, "weft expose --publish")
	runHint(t, h, strings.NewReplacer("SERVICE", "sonarr", "PORT", "8200").Replace(reach))
	awaitOutput(t, h, "docker exec plex wget -qO- http://127.0.0.1:8200", "sonarr")

	// The host's mesh address cannot be bound, but leads to a server that listens on all addresses.
	addr := do(t, h, "expose")
	if out, _ := outputOf(h, "timeout 5 busybox httpd -f -p "+addr+":8300"); !strings.Contains(out, "Cannot assign") {
		t.Errorf("binding %s: got %q, want EADDRNOTAVAIL", addr, out)
	}
	awaitOutput(t, h, "docker exec sonarr wget -qO- http://"+addr+":8100", "plex")
}
