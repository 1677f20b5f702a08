package integration

import (
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
)

// TestExposureSurvivesRestarts pings an exposed host while systemd holds its namespace from one router to the next.
//
//weft:stage variants
func TestExposureSurvivesRestarts(t *testing.T) {
	eachDebian(t, func(t *testing.T, root string) {
		peer, h := exposedHosts(t, installedHosts(t, root, 2))

		on(t, peer, "docker run -d --name ping --network shop busybox ping -i 0.01 host2")
		const morePings = "n=$(docker logs ping | wc -l); more() { [ $(docker logs ping | wc -l) -gt $((n + 100)) ]; }; soon more"
		runSteps(t, peer, morePings)
		for _, restart := range []string{"systemctl restart weft", "crash", "weft set --dns-ttl 2", "dpkg --install weft_*.deb"} {
			runSteps(t, h, restart+"; soon running; names_work; held 1")
		}
		runSteps(t, peer, morePings)
		allAnswered(t, stopPingContainer(t, peer), 200)

		runSteps(t, h,
			"weft set --mtu 1300; soon says 'mtu 1300' ip link show wefthost; soon names_work",
			// Under an old unit file, the namespace is recreated.
			"override FileDescriptorStoreMax=0; systemctl restart weft; soon names_work; held 0")
	})
}

// TestExposureEnds checks that nothing stays open because systemd holds the namespace.
//
//weft:stage failures
func TestExposureEnds(t *testing.T) {
	testenv.Long(t)
	eachDebian(t, func(t *testing.T, root string) {
		hs := installedHosts(t, root, 2)
		launchPair(t, hs)
		h := hs[1]
		// A local workload stays reachable without the tunnels.
		local := "a=" + on(t, h, "ip netns add a; weft attach netns:/run/netns/a") + "\n"
		on(t, h, "systemctl stop weft; cp /var/lib/weft/state.db unexposed.db")

		const adopted = `override; systemctl start weft; weft expose --dns; systemctl restart weft
			soon reaches $a; held 1`
		for _, end := range []string{
			"weft hide; crash; closed $a; soon running",
			"crash; soon running; weft hide",
			"systemctl daemon-reexec; weft hide",
			"WEFT_DNS=1 weft hide",
			"WEFT_DNS=169.254.53.1 weft hide",
			"weft stop",
			"systemctl stop weft",
			"crash; systemctl stop weft",
			"crash; weft stop",
			"override Restart=no; crash",
			"break_router; says 'still open; .weft stop. closes it' not weft hide; reaches $a; weft stop; weft hide 2>&1 | not grep 'still open'",
			"weft hide; fake_resolvectl '[ $1 != domain ] || exit'; not weft expose --dns; real_resolvectl",
			"break_router; cp unexposed.db /var/lib/weft/state.db; repair_router; soon running",
			"break_router; rm /var/lib/weft/state.db; repair_router; soon running; weft connect host1",
			"crash; weft reset --force --no-start",
		} {
			runSteps(t, h, local+adopted, local+end+"\nsoon closed $a; names_are_gone")
		}
	})
}

// TestExposureNarrowsAfterRestart withdraws parts of the access of an adopted namespace.
//
//weft:stage failures
func TestExposureNarrowsAfterRestart(t *testing.T) {
	testenv.Long(t)
	_, h := exposedHosts(t, installedHosts(t, debianlab.Debian13, 2))
	local := "a=" + on(t, h, "ip netns add a; weft attach netns:/run/netns/a") + "\n"
	on(t, h, "lan=198.51.100\n"+lanBehindHost+"ip -n office route add default via $lan.1")

	const fromLAN = "ip netns exec office ping -c 1 -w 2 $a"
	for _, c := range []struct{ open, probe, narrow string }{
		{"weft expose --masquerade net:default", fromLAN, "weft expose --masquerade=false"},
		{"weft expose net:default", "reaches $a", "weft hide net:default"},
		{"weft expose net:default", "reaches $a", "weft attach --allow other netns:/run/netns/a"},
		{"true", "curl -sS -m 2 db.weft.internal", "weft expose -h stranger"},
	} {
		runSteps(t, h,
			local+c.open+"; systemctl restart weft; soon "+c.probe,
			local+c.narrow+"; soon not "+c.probe,
			local+"crash; soon running; not "+c.probe)
	}
}

// TestExposureOfRemovedHost removes a host while its router cannot start, and gives its address to a container.
//
//weft:stage failures
func TestExposureOfRemovedHost(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, verb := range []string{"evict", "rmpeer"} {
		t.Run(verb, func(t *testing.T) {
			hs := installedHosts(t, debianlab.Debian13, 2)
			launchPair(t, hs)
			peer, h := hs[0], hs[1]
			vars := "old=" + on(t, h, "weft expose") + "\n" +
				"a=" + on(t, peer, "ip netns add a; weft attach netns:/run/netns/a") + "\n"

			runSteps(t, h, vars+"soon reaches $a; break_router; reaches $a; ip link set eth0 down")
			runSteps(t, peer, vars+"soon weft "+verb+" --force host2; docker run -d --network weft --ip $old nginx")
			runSteps(t, h, vars+"ip link set eth0 up; soon reaches host1; held 1; not reaches $a; repair_router")
			if verb == "evict" {
				runSteps(t, h, vars+"soon says evicted journalctl --unit weft; not reaches $a")
			} else {
				// The host returns with another address.
				runSteps(t, h, vars+"soon fetches '"+nginxPage+"' $old; weft ps | not grep -F $old/")
			}
			runSteps(t, peer, vars+"says '"+nginxPage+"' ip netns exec a curl -sS -m 9 $old")
		})
	}
}
