package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// takeAddresses has one of two hosts remove the other during a partition, and then occupy some of its addresses.
func takeAddresses(t *testing.T, lab *netlab.Lab, taker, from *netlab.Host, addrs ...string) {
	t.Helper()
	id := idOf(t, from)
	says(t, taker, time.Minute, []string{"status", "ipam"}, id)
	if err := lab.Cut(taker, from); err != nil {
		t.Fatal(err)
	}

	says(t, taker, 30*time.Second, []string{"status", "ipam"}, "- unreachable!")
	do(t, taker, "rmpeer", "--force", id)
	for _, addr := range addrs {
		eventually(t, 20*time.Second, "claim "+addr, func() error { return apiOf(taker)("PUT", "/ip/rival/"+addr+"/12", nil) })
	}
	if err := lab.Heal(taker, from); err != nil {
		t.Fatal(err)
	}
}

// reachesByName waits until a workload can ping a name.
func reachesByName(t *testing.T, w *workload, name string) {
	t.Helper()
	eventually(t, time.Minute, w.Name()+" reaches "+name, func() error { return w.ping(name, 1) })
}

//weft:stage hints any-docker
func TestHintForStoppedContainerAfterTakeover(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "busybox")
	lab := newLab(t)
	stays := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	h := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host2")[0]
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	launchMesh(t, []*netlab.Host{stays, h}, "--no-port-mapping")
	customize(t, h)
	client := attachWorkload(t, stays, "client")
	startContainer(t, h, "web")
	addr := do(t, h, "attach", "web")

	docker(t, h, "stop", "web")
	takeAddresses(t, lab, stays, h, addr)
	followHint(t, h, "weft status", "web is unreachable", "docker start")
	reachesByName(t, client, "web")
}

// Two containers keep running through a reset, and another host takes the static IP of one. Both keep their aliases
// and driver options.
func TestHintForStaticIPAfterReset(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "busybox")
	lab := newLab(t)
	stays := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	h := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host2")[0]
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	launchMesh(t, []*netlab.Host{stays, h}, "--no-port-mapping")
	hasNetwork(t, h)
	client := attachWorkload(t, stays, "client")
	const sysctls = `"com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1,net.ipv4.conf.IFNAME.tag=7"`
	for name, addr := range map[string]string{"db": "10.32.7.7", "web": "10.32.7.9"} {
		startContainer(t, h, name)
		docker(t, h, "network", "connect", "--ip", addr, "--alias", name+"-alias", "--driver-opt", sysctls,
			"--driver-opt", "com.docker.network.endpoint.ifname=mesh0", "weft", name)
	}

	do(t, h, "reset", "--force")
	eventually(t, 20*time.Second, "claim the address", func() error { return apiOf(stays)("PUT", "/ip/rival/10.32.7.7/12", nil) })
	join(t, h, do(t, stays, "token"))
	customize(t, h)

	followHints(t, h, hintCase{
		name:    "reconnect",
		check:   "weft status",
		problem: "container db has been disconnected",
		start:   "docker network disconnect",
		fill:    []string{"FREE_ADDRESS", "10.32.7.8"},
	})
	for _, name := range []string{"db", "web"} {
		reachesByName(t, client, name+"-alias")
		if out := docker(t, h, "exec", name, "cat", "/proc/sys/net/ipv4/conf/mesh0/tag"); out != "7" {
			t.Errorf("%s has lost its sysctls: the tag is %s", name, out)
		}
	}
}

// serveUnix serves HTTP on a UNIX socket of a host, until stop is called or the test ends.
func serveUnix(t *testing.T, h *netlab.Host, path string, handler http.HandlerFunc) (stop func()) {
	t.Helper()
	var l net.Listener
	if err := h.Do(func() (err error) { l, err = net.Listen("unix", path); return err }); err != nil {
		t.Fatal(err)
	}
	// Outside the host, the path names another file.
	l.(*net.UnixListener).SetUnlinkOnClose(false)

	server := &http.Server{Handler: handler}
	go func() { _ = server.Serve(l) }()
	stop = func() { server.Close() }
	t.Cleanup(stop)
	return stop
}

// Docker drops an endpoint, and neither its calls to the driver nor its event reach the router.
//
//weft:stage hints any-docker
func TestHintForDroppedEndpoint(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "busybox")
	h := networkHosts(t, newLab(t), "host1")[0]
	onNetwork(t, h, "web")
	docker(t, h, "network", "create", "-d", "weft", "--ipam-driver", "weft", "--subnet", "10.33.0.0/24", "shop")
	docker(t, h, "network", "connect", "--ip", "10.33.0.7", "shop", "web")

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "docker"})
	proxy.Transport = &http.Transport{DialContext: func(context.Context, string, string) (c net.Conn, err error) {
		err = h.Do(func() (err error) { c, err = net.Dial("unix", "/run/docker.sock"); return err })
		return c, err
	}}
	serveUnix(t, h, "/run/quiet.sock", func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/events") {
			r.URL.RawQuery = url.Values{"filters": {`{"type": {"plugin": true}}`}}.Encode()
		}
		proxy.ServeHTTP(w, r)
	})

	// The proxy closes when the test ends.
	leavesBroken(h, "engine", "Docker is not responding")
	// Killing the router also closes Docker's connections to the driver.
	killRouter(t, h)
	do(t, h, "launch", "--no-port-mapping", "--docker-api", "unix:///run/quiet.sock")
	customize(t, h)
	healthy(t, h)

	const socket = "/run/docker/plugins/weft.sock"
	sh(t, h, "mv "+socket+" /run/driver.sock")
	stop := serveUnix(t, h, socket, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") })
	docker(t, h, "network", "disconnect", "shop", "web")
	stop()
	sh(t, h, "mv /run/driver.sock "+socket)

	followHint(t, h, "weft doctor", "Docker does not list it there", "weft detach")
	if out := docker(t, h, "exec", "web", "ip", "addr"); strings.Contains(out, "10.33.0.7/") {
		t.Errorf("web has kept the address:\n%s", out)
	}
	healthy(t, h, "web")
}

//weft:stage hints
func TestHintForPodman(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "busybox")
	condaBin(t, "podman")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs, "--no-port-mapping")
	customize(t, hs[1])
	client := attachWorkload(t, hs[0], "client")
	engine := newPodman(t, lab, hs[1])
	engine.must("network create -d weft weft")
	engine.must("run -d --stop-timeout 0 --name web --network weft BUSYBOX httpd -f -h /www")

	takeAddresses(t, lab, hs[0], hs[1], engine.addrOf("web"))
	followHints(t, hs[1], hintCase{
		name:    "lost address",
		check:   "weft status",
		problem: "web is unreachable",
		start:   "podman restart",
		fill:    []string{"podman", strings.Join(engine.command, " ")},
	})
	reachesByName(t, client, "web")
}

//weft:stage hints any-docker
func TestHintForNomad(t *testing.T) {
	testenv.Long(t)
	nomad := filepath.Join(condaBin(t, "nomad"), "nomad")
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	stays := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	h := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host2")[0]
	runHint(t, stays, "weft launch")
	runHint(t, h, "weft launch --node "+do(t, stays, "token")+
		" && weft prime && weft cni install --bin-dir /run/cni/bin --conf-dir /run/cni/config")
	customize(t, h)
	client := attachWorkload(t, stays, "client")

	startNomad(t, h, nomad)
	nomad = "CHECKPOINT_DISABLE=1 " + nomad
	if err := h.WriteFile("/run/job.hcl", fmt.Appendf(nil, nomadJob, "web", "raw_exec", "", "weft"), 0o600); err != nil {
		t.Fatal(err)
	}
	answers(t, h, "registration successful", "sh", "-c", nomad+" job run -detach /run/job.hcl")
	served := func() (addr string) {
		t.Helper()
		eventually(t, 2*time.Minute, "the client reaches the registered service", func() error {
			out, _ := outputOf(h, nomad+" operator api /v1/service/web")
			var services []struct{ Address string }
			if json.Unmarshal([]byte(out), &services) != nil || len(services) != 1 {
				return errText(out)
			}
			addr = services[0].Address
			_, _, err := client.Run("timeout", "3", "busybox", "wget", "-qO-", "http://"+addr+":8080/")
			return err
		})
		return addr
	}

	takeAddresses(t, lab, stays, h, served())
	followHints(t, h, hintCase{
		name:    "lost address",
		check:   "weft status",
		problem: "is unreachable: its address",
		start:   "nomad alloc",
		fill:    []string{"nomad", nomad},
	})
	served()
}

// A node loses its addresses and is later deleted. Then the Secret gets the token of another mesh.
//
//weft:stage hints
func TestHintsForKubernetes(t *testing.T) {
	testenv.Long(t)
	c := newCluster(t, clusterOptions{proxyMode: "iptables"})
	c.installWeft(t)
	first, second := c.nodes[0], c.nodes[1]

	create := func(node string) pod {
		t.Helper()
		c.await(t, "run", "web", "--image", "tools:1", "--image-pull-policy", "Never",
			"--overrides", `{"spec": {"nodeName": "`+node+`", "terminationGracePeriodSeconds": 1}}`)
		return c.pod(t, "web")
	}
	event := func(reason, start string) (command string) {
		t.Helper()
		eventually(t, 2*clusterWait, "the Event "+reason, func() error {
			out := c.await(t, "-n", "weft-system", "get", "events", "--field-selector", "reason="+reason, "-o",
				`jsonpath={range .items[*]}{.message}{"\n"}{end}`)
			command = commandIn(out, start)
			if command == "" {
				return errText(out)
			}
			return nil
		})
		return command
	}

	takeAddresses(t, c.lab, first, second, create("node2").ip)
	command := hintFor(t, second, "weft status", "web.default is unreachable", "kubectl delete")
	c.await(t, strings.Fields(command)[1:]...)
	answers(t, first, "bytes from", "ping", "-c", "1", "-W", "3", create("node2").ip)
	stopsReporting(t, second, "weft status", "web.default is unreachable")
	c.await(t, "delete", "pod", "web")

	id := c.deleteNode(t, 2)
	runHint(t, first, event("ReclaimBlocked", "weft rmpeer"))
	eventually(t, clusterWait, "the deleted node leaves the roster", func() error {
		if out := c.await(t, "-n", "weft-system", "get", "configmap", "weft-nodes", "-o", "jsonpath={.data}"); strings.Contains(out, id) {
			return errText(out)
		}
		return nil
	})

	runHint(t, c.outside, "weft launch")
	other := attachWorkload(t, c.outside, "other")
	patch := c.write(t, "patch.json", `{"stringData": {"token": "`+do(t, c.outside, "token")+`"}}`)
	c.await(t, "-n", "weft-system", "patch", "secret", "weft", "--patch-file", patch)
	runHint(t, first, event("OtherMesh", "weft reset"))
	says(t, first, clusterWait, []string{"status", "peers"}, "outside")
	waitPeers(t, first, c.outside)
	create("node1")
	reachesByName(t, other, "web.default.weft.local")
}
