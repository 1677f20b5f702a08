package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Docker knows the mesh interface, and its options take effect.
func TestInterface(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	h := networkHosts(t, newLab(t), "host1")[0]
	web := onNetwork(t, h, "web")

	t.Run("docker stats counts mesh traffic", func(t *testing.T) {
		docker(t, h, "exec", "web", "sh", "-c", "head -c 5000000 /dev/zero >/www/big")
		docker(t, h, "run", "--rm", "--network", "weft", "busybox", "wget", "-q", "-O", "/dev/null", "http://"+web.addr+"/big")
		if got := docker(t, h, "stats", "--no-stream", "--format", "{{.NetIO}}", "web"); !strings.HasSuffix(got, "MB") {
			t.Errorf("it sent 5 MB, and docker stats shows %s", got)
		}

		receiver, _ := serveOn(t, h, "weft", "receiver")
		docker(t, h, "exec", receiver.name, "wget", "-q", "-O", "/dev/null", "http://"+web.addr+"/big")
		if got := docker(t, h, "stats", "--no-stream", "--format", "{{.NetIO}}", receiver.name); !strings.HasPrefix(got, "5.") ||
			!strings.Contains(got, "MB / ") {
			t.Errorf("it received 5 MB, and docker stats shows %s", got)
		}
		docker(t, h, "rm", "-f", receiver.name)
	})

	t.Run("options", func(t *testing.T) {
		createNetwork(t, h, "-o", "com.docker.network.driver.mtu=1300", "small")
		serveOn(t, h, "small", "peer")
		const option = ",driver-opt=com.docker.network.endpoint."
		got := docker(t, h, "run", "--rm", "--network", "name=small"+option+"ifname=mesh0"+option+"sysctls=net.ipv4.conf.IFNAME.arp_ignore=2",
			"busybox", "sh", "-ec", "cat /sys/class/net/mesh0/mtu /proc/sys/net/ipv4/conf/mesh0/arp_ignore; wget -qO- http://peer")
		if want := "1300\n2\n" + marker + " peer"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})

	// The sidecar's process is the newest in the namespace, but the address is for the namespace's owner.
	t.Run("it is connected just after its sidecar has started", func(t *testing.T) {
		docker(t, h, "run", "-d", "--stop-timeout", "0", "--name", "owner", "busybox", "sleep", "1d")
		docker(t, h, "run", "-d", "--stop-timeout", "0", "--name", "sidecar", "--network", "container:owner",
			"busybox", "sleep", "1d")
		docker(t, h, "network", "connect", "weft", "owner")
		docker(t, h, "rm", "-f", "sidecar")

		says(t, h, time.Minute, []string{"dns-lookup", "owner"}, "10.")
		(&container{host: h, name: "owner"}).fetches(t, web)
	})

	t.Run("its first network is disconnected", func(t *testing.T) {
		c, _ := serveOn(t, h, "small", "both")
		docker(t, h, "network", "connect", "weft", "both")
		docker(t, h, "network", "disconnect", "small", "both")
		c.fetches(t, web)
		docker(t, h, "stats", "--no-stream", "both")
	})

	t.Run("stopped containers leave no interface", func(t *testing.T) {
		docker(t, h, "stop", "web", "peer", "both", "owner")
		eventually(t, 10*time.Second, "the veth pairs are gone", func() error {
			if out, _, err := h.Run("ip", "-o", "link"); err != nil || strings.Contains(out, " vw") {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	})
}

// No container runs without its interface, even if Docker does not identify the container that it starts, and mounts
// the namespaces where weft cannot see them.
//
//weft:stage any-docker
func TestInterfaceAfterDockerRestart(t *testing.T) {
	netlab.Require(t, "root", "docker", "old-docker")
	t.Parallel()
	for name, old := range map[string]bool{"current": false, "old": true} {
		t.Run(name, func(t *testing.T) {
			h := newHosts(t, newLab(t), netlab.HostOptions{Docker: true, OldDocker: old}, "host1")[0]
			if err := h.ImportImage("busybox"); err != nil {
				t.Fatal(err)
			}

			const hide = `mkdir -p /run/docker/netns && mount -t tmpfs none /run/docker/netns && exec "$0" launch`
			if _, stderr, err := h.Run("unshare", "--mount", "sh", "-c", hide, weft); err != nil {
				t.Fatalf("launch in a private mount namespace: %v\n%s", err, stderr)
			}
			hasNetwork(t, h)

			var all []*container
			for i := range 6 {
				all = append(all, onNetwork(t, h, fmt.Sprint("c", i), "--restart", "always", "--stop-signal", "KILL"))
			}

			if err := h.RestartDocker(); err != nil {
				t.Fatal(err)
			}
			for _, c := range all {
				c.addr = c.meshAddr(t)
			}
			for i, c := range all {
				c.fetches(t, all[(i+1)%len(all)])
			}

			// A running container gets its interface from Docker on any version.
			docker(t, h, "run", "-d", "--stop-timeout", "0", "--name", "late", "busybox", "sleep", "1d")
			for range 2 {
				docker(t, h, "network", "connect", "weft", "late")
				if out := docker(t, h, "exec", "late", "ip", "-o", "-4", "addr"); !strings.Contains(out, " ethwe ") {
					t.Errorf("it has no ethwe:\n%s", out)
				}
				(&container{host: h, name: "late"}).fetches(t, all[0])
				docker(t, h, "stats", "--no-stream", "late")
				docker(t, h, "network", "disconnect", "weft", "late")
			}
		})
	}
}
