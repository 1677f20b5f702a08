package integration

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// nginx resolves a balanced name once, and serves every request while routers restart and all replicas are replaced.
//
//weft:stage any-docker
func TestVirtualIPLosesNoRequest(t *testing.T) {
	netlab.Require(t, "root", "docker", "ldd", nginxBinary)
	hs := networkHosts(t, newLab(t), "host1", "host2", "host3")
	waitPeers(t, hs...)
	replicas := []string{"old1", "old2", "old3"}
	for i, h := range hs {
		runBalanced(t, h, replicas[i])
	}
	eventually(t, 30*time.Second, "host1 has a virtual IP", func() error {
		if out := do(t, hs[0], "report"); !strings.Contains(out, `"250.`) {
			return errText("none in the report")
		}
		return nil
	})

	const config = "events {} http { access_log off; proxy_next_upstream off; " +
		"server { listen 80; location / { proxy_pass http://api:8080; } } }"
	runServer(t, hs[0], nginxBinary, config, "exec "+nginxCommand, "-p", "8001:80", "--stop-timeout", "0")
	load := startLoad(t, "nginx", hs[0], 8001)
	defer load.finish()
	balanced := func(after string) {
		t.Helper()
		load.restartWindow()
		eventually(t, 30*time.Second, "nginx after "+after, func() error { return load.servedBy(replicas) })
	}
	balanced("its start")
	load.forbidFailures()

	for i, h := range hs {
		old := replicas[i]
		stopping, err := h.Start("stop-"+old, "docker", "stop", old)
		if err != nil {
			t.Fatal(err)
		}
		replicas = slices.Delete(replicas, i, i+1)
		// The old replica keeps serving until it is killed.
		balanced("SIGTERM for " + old)
		docker(t, h, "kill", old)
		ended(t, "docker stop", stopping)

		// All backends are now on other hosts.
		if i == 0 {
			restartRouters(t, syscall.SIGTERM, 0, hs...)
			balanced("a restart of all routers")
			restartRouters(t, syscall.SIGKILL, 0, h)
			balanced("a crash of its router")
		}

		replicas = slices.Insert(replicas, i, fmt.Sprint("new", i+1))
		runBalanced(t, h, replicas[i])
		balanced("the start of " + replicas[i])
	}
}

// runBalanced is runReplica with the name api from the label weft.balance.
func runBalanced(t *testing.T, h *netlab.Host, name string) {
	t.Helper()
	config := "events {} http { access_log off; server { listen 8080; return 200 " + name + "; } }"
	runServer(t, h, nginxBinary, config, nginxCommand+"; exit", // the shell stays process 1
		"--name", name, "--label", "weft.balance=api", "--stop-timeout", "300",
		"--health-cmd", "wget -qO /dev/null http://127.0.0.1:8080/", "--health-interval", "1s", "--health-start-period", "5m")
	t.Cleanup(func() { h.Docker("rm", "-f", name) })
}

// balancedContainer runs a container whose HTTP server answers with its name.
func balancedContainer(t *testing.T, h *netlab.Host, name, label string) *container {
	t.Helper()
	return onNetwork(t, h, name, "--label", "weft.balance="+label)
}

// inside runs f in a container's network namespace.
func (c *container) inside(t *testing.T, f func() error) {
	t.Helper()
	path := "/proc/" + docker(t, c.host, "inspect", "-f", "{{.State.Pid}}", c.name) + "/ns/net"
	if err := c.host.InNetNS(path, f); err != nil {
		t.Fatalf("in %s: %v", c.name, err)
	}
}

// addresses waits until the container resolves a name to n addresses with the given prefix.
func (c *container) addresses(t *testing.T, name, prefix string, n int) (got []string) {
	t.Helper()
	pid := docker(t, c.host, "inspect", "-f", "{{.State.Pid}}", c.name)
	eventually(t, time.Minute, c.name+" resolves "+name, func() error {
		out, _, err := c.host.Run("nsenter", "-n", "-t", pid, "dig", "+short", "@127.0.0.11", name)
		got = strings.Fields(out)
		if err != nil || len(got) != n || !strings.HasPrefix(out, prefix) {
			return fmt.Errorf("got %q: %v", out, err)
		}
		return nil
	})
	return got
}

// greet makes a container write its name to each TCP connection on port 7000.
func (c *container) greet(t *testing.T) {
	t.Helper()
	var l net.Listener
	c.inside(t, func() (err error) { l, err = net.Listen("tcp4", ":7000"); return err })
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			conn.Write([]byte(c.name))
			conn.Close()
		}
	}()
}

func greeting(addr string) (string, error) {
	conn, err := net.DialTimeout("tcp", addr+":7000", time.Minute)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	name, err := io.ReadAll(conn)
	return string(name), err
}

//weft:stage any-docker kernel-features
func TestVirtualIP(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "nsenter")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	waitPeers(t, hs...)
	replicas := []*container{
		balancedContainer(t, hs[0], "one", "api"),
		balancedContainer(t, hs[1], "two", "api"),
		balancedContainer(t, hs[1], "three", "api"),
	}
	for _, r := range replicas {
		r.greet(t)
	}

	client := balancedContainer(t, hs[0], "client", "true")
	client.addresses(t, "tasks.api", "10.", 3)
	virtual := client.addresses(t, "api", "250.", 1)[0]
	if out := do(t, hs[0], "services"); !strings.Contains(out, virtual) {
		t.Errorf("weft services lacks %s:\n%s", virtual, out)
	}
	resolves(t, hs[0], time.Minute, "api.weft.local", replicas[0].addr, replicas[1].addr, replicas[2].addr)

	// A Kubernetes pod may be CoreDNS, which answers pods on other hosts. Other CNI workloads resolve for themselves.
	for name, want := range map[string]string{"coredns": "10.", "task": virtual} {
		w := newPod(t, hs[0], name)
		call := podCall(w.Workload)
		if name == "task" {
			call.args = ""
		}
		call.expect(t, hs[0], "ADD", 0)
		if got := cniOutput(t, w, "dig", "+short", "api.weft.local"); !strings.HasPrefix(got, want) {
			t.Errorf("%s resolves api to %q, want %s", name, got, want)
		}
	}

	leavesBroken(hs[0], "node", "node mode is off")
	leavesBroken(hs[0], "services", "container client: label weft.balance")
	eventually(t, 30*time.Second, "status reports the malformed label", func() error {
		if out := do(t, hs[0], "status"); !strings.Contains(out, "client") || !strings.Contains(out, "weft.balance=NAME") {
			return errText(out)
		}
		return nil
	})

	// The choice is random, so one round in 5,000 misses the bounds by chance, and four in a row never do.
	even := func(from *container, n, least, most int) {
		t.Helper()
		var counts map[string]int
		for range 4 {
			counts = map[string]int{}
			from.inside(t, func() error {
				for range n {
					name, err := greeting(virtual)
					counts[name]++
					if err != nil {
						return err
					}
				}
				return nil
			})
			if !slices.ContainsFunc(replicas, func(r *container) bool { return counts[r.name] < least || counts[r.name] > most }) {
				t.Log(from.name, counts)
				return
			}
		}
		t.Errorf("%d connections from %s are spread as %v, want %d to %d for each replica",
			n, from.name, counts, least, most)
	}

	even(client, 3000, 900, 1110)
	for _, value := range []string{"0", "1"} {
		err := hs[0].WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte(value), 0)
		// Without br_netfilter, the file is missing and the setting is off.
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		even(client, 60, 1, 60)
		even(replicas[0], 60, 1, 60) // hairpin
	}

	for _, r := range replicas {
		docker(t, r.host, "rm", "-f", r.name)
	}
	client.addresses(t, "api.weft.local", "", 0)
	restartRouters(t, syscall.SIGKILL, 0, hs[0])
	client.inside(t, func() error {
		if _, err := greeting(virtual); !errors.Is(err, syscall.ECONNREFUSED) {
			return fmt.Errorf("without replicas: %v, want a refusal", err)
		}
		return nil
	})
}

// A container without the label is a backend if it has the name, even on a host of the latest release.
//
//weft:stage any-docker
func TestVirtualIPBesideLatestRelease(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "nsenter")
	hs := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "new", "old")
	install(t, released(t, latestRelease), hs[1])
	waitPeers(t, withNetwork(t, hs)...)
	labelled := balancedContainer(t, hs[0], "one", "api")
	aliased := onNetwork(t, hs[1], "two", "--network-alias", "api")
	labelled.greet(t)
	aliased.greet(t)

	virtual := labelled.addresses(t, "api", "250.", 1)[0]
	eventually(t, time.Minute, "the old host's container answers", func() (err error) {
		name := ""
		labelled.inside(t, func() error { name, err = greeting(virtual); return nil })
		if name != aliased.name {
			return fmt.Errorf("got %q: %v", name, err)
		}
		return nil
	})
}

// echo makes a container write its name to each TCP connection on port 7001, and then echo what it receives.
func (c *container) echo(t *testing.T) {
	t.Helper()
	var l net.Listener
	c.inside(t, func() (err error) { l, err = net.Listen("tcp4", ":7001"); return err })
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			context.AfterFunc(t.Context(), func() { conn.Close() })
			fmt.Fprintln(conn, c.name)
			go io.Copy(conn, struct{ io.Reader }{conn})
		}
	}()
}

// connectTo connects through a virtual IP until it reaches the echo server of the named replica.
func (c *container) connectTo(t *testing.T, virtual, replica string) (conn net.Conn) {
	t.Helper()
	eventually(t, time.Minute, c.name+" reaches "+replica, func() (err error) {
		c.inside(t, func() error { conn, err = net.DialTimeout("tcp", virtual+":7001", 5*time.Second); return nil })
		if err != nil {
			return err
		}
		conn.SetDeadline(time.Now().Add(time.Minute))
		if name, err := bufio.NewReader(conn).ReadString('\n'); name != replica+"\n" {
			conn.Close()
			return fmt.Errorf("got %q: %v", name, err)
		}
		return nil
	})
	t.Cleanup(func() { conn.Close() })
	return conn
}

// Connections survive router restarts. They are reset when their replica loses the name or its host, even if the
// client is only waiting.
//
//weft:stage any-docker
func TestVirtualIPConnectionsNeverHang(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "nsenter")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	waitPeers(t, hs...)
	client := onNetwork(t, hs[0], "client")
	balancedContainer(t, hs[1], "far", "api").echo(t)
	onNetwork(t, hs[0], "api").echo(t)
	virtual := client.addresses(t, "api", "250.", 1)[0]
	renamed, remote := client.connectTo(t, virtual, "api"), client.connectTo(t, virtual, "far")
	read := func(c net.Conn) error {
		c.SetDeadline(time.Now().Add(2 * time.Minute))
		_, err := c.Read(make([]byte, 1))
		return err
	}

	restartRouters(t, syscall.SIGKILL, 0, hs[0])
	docker(t, hs[0], "rename", "api", "old")
	if err := read(renamed); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("after its replica has lost the name: %v, want a reset", err)
	}

	remote.Write([]byte{1})
	if err := read(remote); err != nil {
		t.Fatalf("the connection to the other replica: %v", err)
	}

	if _, stderr, err := hs[1].Run("ip", "link", "set", "eth0", "down"); err != nil {
		t.Fatalf("take the link down: %v\n%s", err, stderr)
	}
	leavesBroken(hs[0], "links", "host2 is not responding")
	leavesBroken(hs[1], "links", "host1 is not responding")
	if err := read(remote); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("after its replica's host has failed: %v, want a reset", err)
	}
}

// A client stays on its replica until that drains, here because Docker shuts down.
//
//weft:stage any-docker
func TestVirtualIPAffinity(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig", "nsenter")
	hs := networkHosts(t, newLab(t), "host1", "host2")
	waitPeers(t, hs...)
	client := onNetwork(t, hs[0], "client")
	// Its process ignores SIGWINCH, and so keeps serving.
	onNetwork(t, hs[1], "first", "--label", "weft.balance=ftp", "--label", "weft.balance.affinity=client",
		"--stop-signal", "WINCH", "--stop-timeout", "300").greet(t)
	virtual := client.addresses(t, "ftp", "250.", 1)[0]
	always := func(replica string) (err error) {
		client.inside(t, func() error {
			for i := 0; i < 30 && err == nil; i++ {
				if name, problem := greeting(virtual); name != replica {
					err = fmt.Errorf("connection %d reached %q: %v", i+1, name, problem)
				}
			}
			return nil
		})
		return err
	}
	eventually(t, time.Minute, "the first replica answers", func() error { return always("first") })

	balancedContainer(t, hs[0], "second", "ftp").greet(t)
	client.addresses(t, "tasks.ftp", "10.", 2)
	if err := always("first"); err != nil {
		t.Errorf("with a second replica: %v", err)
	}

	restartRouters(t, syscall.SIGKILL, 0, hs[0])
	if err := always("first"); err != nil {
		t.Errorf("after a router restart: %v", err)
	}

	t.Cleanup(func() { hs[1].KillDocker() })
	leavesBroken(hs[1], "engine", "Docker is not responding")
	if err := hs[1].SignalDocker(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	eventually(t, time.Minute, "the client leaves the draining replica", func() error { return always("second") })
}
