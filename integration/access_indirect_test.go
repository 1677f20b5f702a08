package integration

import (
	"net/netip"
	"regexp"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Rules apply to connections through a virtual IP, from the replica's host and from another, and accept the name of
// a WireGuard client.
//
//weft:stage any-docker kernel-access
func TestAccessThroughVirtualIPsAndClients(t *testing.T) {
	netlab.Require(t, "root", "docker", "bash", "dig", "mount", "wg", "wg-quick")
	lab := newLab(t)
	hs := append(newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1"), newHosts(t, lab, netlab.HostOptions{}, "gateway")...)
	if err := hs[0].ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	launchMesh(t, hs)
	hasNetwork(t, hs[0])
	waitPeers(t, hs...)
	db := onNetwork(t, hs[0], "db", "--label", "weft.balance=store", "--label", "weft.allow=api:80,laptop:80")

	var afterRestart []func()
	for _, h := range hs {
		api, other := attachWorkload(t, h, "api"), attachWorkload(t, h, "other")
		var virtual string
		resolves(t, h, 20*time.Second, "store.weft.local", db.addr)
		eventually(t, 30*time.Second, "the virtual IP on "+h.Name(), func() error {
			out, _, _ := api.Run("dig", "+short", "@169.254.53.1", "store.weft.local")
			virtual = regexp.MustCompile(`250\.\d+\.\d+\.\d+`).FindString(out)
			if virtual == "" {
				return errText(out)
			}
			return nil
		})

		check := func() {
			settles(t, "through the virtual IP on "+h.Name(), allowed(api, virtual+":80"), denied(other, virtual+":80"))
		}
		check()
		afterRestart = append(afterRestart, check)
	}

	t.Log("the virtual IP and the rules survive a restart of Docker")
	if err := hs[0].RestartDocker(); err != nil {
		t.Fatal(err)
	}
	docker(t, hs[0], "start", "db")
	for _, check := range afterRestart {
		check()
	}

	open := onNetwork(t, hs[0], "open")
	client := newDevice(t, newHosts(t, lab, netlab.HostOptions{}, "device")[0], hs[1])
	fetch := func(seconds string, c *container) error {
		_, _, err := client.Run("busybox", "timeout", seconds, "busybox", "wget", "-q", "-O", "-", "http://"+c.addr+"/")
		return err
	}

	for _, name := range []string{"phone", "laptop"} {
		config := do(t, hs[1], "client", "add", name)
		client.up(t, name, config)
		eventually(t, 60*time.Second, name+" reaches a container without rules", func() error { return fetch("5", open) })
		source := netip.MustParsePrefix(configValue(t, config, "Address")).Addr().String()
		explains(t, hs[1], name, "db:80", name == "laptop", source)
		if name == "laptop" {
			eventually(t, 60*time.Second, "laptop reaches db", func() error { return fetch("5", db) })
		} else if fetch("1", db) == nil {
			t.Error("phone reaches db")
		}
		client.wgQuick(t, "down", name)
	}
}
