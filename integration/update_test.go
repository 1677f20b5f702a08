package integration

import (
	"bufio"
	"fmt"
	"net"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"weft/internal/netlab"
)

// nginx with a plain proxy_pass resolves its backend once. It keeps working after an update, as on a Docker bridge.
//
//weft:stage any-docker
func TestUpdateBehindNginx(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "ldd", nginxBinary)
	hs := networkHosts(t, newLab(t), "host1", "host2")
	waitPeers(t, hs...)
	docker(t, hs[1], "network", "create", "control")
	for network, front := range map[string]*netlab.Host{"control": hs[1], "weft": hs[0]} {
		app, proxy := "app-"+network, "nginx-"+network
		deploy := func(version string) {
			docker(t, hs[1], "run", "-d", "--name", app, "--network", network, "--stop-timeout", "0",
				"busybox", "sh", "-c", "echo "+version+" >/tmp/index.html; exec httpd -f -h /tmp")
		}
		serves := func(version string) {
			t.Helper()
			answers(t, front, "^"+version+"$", append([]string{"docker", "exec", proxy}, httpGet("127.0.0.1")...)...)
		}

		deploy("v1")
		if network == "weft" {
			resolves(t, front, 20*time.Second, app+".weft.local", inspect(t, hs[1], app).ipv4)
		}
		config := "events {} http { access_log off; server { listen 80; location / { proxy_pass http://" + app + "; } } }"
		runServerOn(t, front, network, nginxBinary, config, "exec "+nginxCommand, "--name", proxy, "--stop-timeout", "0")
		serves("v1")

		docker(t, hs[1], "rm", "-f", app)
		deploy("v2")
		serves("v2")

		docker(t, hs[1], "stop", app)
		docker(t, hs[1], "rename", app, app+"-old")
		deploy("v3")
		serves("v3")

		// The update is rolled back.
		docker(t, hs[1], "rm", "-f", app)
		docker(t, hs[1], "rename", app+"-old", app)
		docker(t, hs[1], "start", app)
		serves("v2")
	}
}

// A successor starts while the other host's router is down, which therefore ends the predecessor's flows late. That
// spares the successor's connection. The successor's own access rules apply, although its predecessor had none.
//
//weft:stage any-docker
func TestSuccessorKeepsItsConnection(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "nsenter")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	waitPeers(t, hs...)
	db := onNetwork(t, hs[0], "db", "--label", "weft.allow=app")
	db.echo(t)
	old := onNetwork(t, hs[1], "app")
	stale := old.connectTo(t, db.addr, "db")
	fetch := slices.Concat([]string{"docker", "exec", "db", "timeout", "2"}, httpGet(old.addr))
	answers(t, hs[0], marker, fetch...)

	endRouter(t, hs[0], syscall.SIGTERM)
	// An open connection would keep the namespace alive.
	stale.Close()
	docker(t, hs[1], "rm", "-f", "app")
	app := onNetwork(t, hs[1], "app", "--label", "weft.allow=nobody", "--network-alias", "successor")
	if app.addr != old.addr {
		t.Fatalf("the successor has %s, want %s", app.addr, old.addr)
	}
	if out, _, err := hs[0].Run(fetch...); err == nil {
		t.Errorf("db passes the successor's rules: %s", out)
	}
	conn := app.connectTo(t, db.addr, "db")

	// The flow of this datagram shows when host1 has ended those of the address.
	var probe net.Conn
	app.inside(t, func() (err error) {
		probe, err = net.Dial("udp", db.addr+":7002")
		return err
	})
	defer probe.Close()
	tracks := func(want bool) error {
		return hs[0].Do(func() error {
			entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
			isProbe := func(e *netlink.ConntrackFlow) bool { return e.Forward.DstPort == 7002 }
			if err != nil || slices.ContainsFunc(entries, isProbe) != want {
				return fmt.Errorf("conntrack has %v: %v", entries, err)
			}
			return nil
		})
	}
	fmt.Fprint(probe, "probe")
	eventually(t, 10*time.Second, "host1 tracks the datagram", func() error { return tracks(true) })

	// A deleted conntrack entry must not return.
	sh(t, hs[0], "echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose")
	do(t, hs[0], "launch", "--resume")
	resolves(t, hs[0], 20*time.Second, "successor.weft.local", app.addr)
	eventually(t, 20*time.Second, "host1 ends the flows", func() error { return tracks(false) })
	fmt.Fprintln(conn, "still here")
	if got, err := bufio.NewReader(conn).ReadString('\n'); got != "still here\n" {
		t.Errorf("the connection returns %q: %v", got, err)
	}
}
