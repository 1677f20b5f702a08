package integration

import (
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
)

// rebootedProject has a database that answers with the name of the host on which its volume was filled.
const rebootedProject = `name: shop
services:
  db: {image: busybox, restart: always, stop_signal: KILL, command: httpd -f -h /data, volumes: ["data:/data"]}
  web: {image: busybox, restart: always, stop_signal: KILL, command: sleep 1d}
volumes: {data: {}}
networks: {default: {driver: weft, ipam: {driver: weft}}}
`

// The home of a database outlasts real reboots. First its host boots once without Docker's disk. Then it is off during
// the steps of docs/failover.md, and returns with its outdated copy.
//
//weft:stage failures
func TestHomeThroughReboots(t *testing.T) {
	testenv.Long(t)
	hs := installedHosts(t, debianlab.Debian13, 2)
	first, second := hs[0], hs[1]
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	allGet := func(data string) {
		t.Helper()
		for _, h := range hs {
			answers(t, h, "^"+data+"$", append([]string{"docker", "exec", "shop-web-1"}, httpGet("db")...)...)
			on(t, h, "[ $(weft dns-lookup db.shop_default | wc -w) = 1 ]")
		}
	}

	on(t, first, "weft launch --no-port-mapping")
	on(t, second, "ssh host1 weft token | weft launch --no-port-mapping --token-file -")
	for _, h := range hs {
		must(h.WriteFile("compose.yaml", []byte(rebootedProject), 0o644))
	}
	const fill = `docker run --rm --network none -v shop_data:/data busybox sh -c "echo $HOSTNAME >/data/index.html"`
	on(t, first, "docker compose up -d; weft attach --allow web.shop_default:80 shop-db-1;"+fill)
	on(t, second, "docker compose up -d web")
	allGet("host1")

	t.Log("Docker's disk fails to mount once")
	// The directory itself is a mount point in the lab, so only its content can move.
	const stopDocker = "systemctl stop docker.socket docker; cd /var/lib/docker; "
	on(t, first, stopDocker+"mkdir .disk; mv * .disk")
	reboot(t, first)
	passes(t, first, "docker network inspect weft; journalctl -u weft | grep 'another data directory'")
	refusesCopy(t, second, "docker compose up -d", "host1")

	on(t, first, stopDocker+"mkdir .empty; mv * .empty; mv .disk/* .")
	reboot(t, first)
	allGet("host1")
	on(t, second, "! docker run --rm --network shop_default busybox timeout 3 wget -Y off -qO- db")

	t.Log("the home is off, and returns after a failover")
	must(first.PowerOff())
	steps := transcript(section(t, "docs/failover.md", "Start the project on another host"))
	follow(t, hs, steps[1:2])
	on(t, second, fill)
	follow(t, hs, steps[2:])
	must(first.PowerOn())
	passes(t, first, "weft status | grep 'shop-db-1 has no DNS name'")
	allGet("host2")

	reboot(t, hs...)
	passes(t, first, "weft status | grep 'shop-db-1 has no DNS name'")
	allGet("host2")
}
