package integration

import (
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dev/debianlab"
	"weft/dev/history"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

const replaceMeshGuide = "docs/replace-mesh.md"

// TestGuideReplaceMesh follows docs/replace-mesh.md in a healthy mesh, and in those for which the manual advises it.
//
//weft:stage quick-start any-docker
func TestGuideReplaceMesh(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "docker")
	createHosts := func(t *testing.T, names ...string) ([]*netlab.Host, []guideHost) {
		hosts := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, names...)
		return hosts, guideHosts(t, "replace", hosts...)
	}

	t.Run("plain", func(t *testing.T) {
		hosts, hs := createHosts(t, "host1", "host2", "host3")
		launchMesh(t, hosts)
		before := deployForReplacement(t, hs)
		// The rotation leaves a keyring, which the new mesh must ignore.
		on(t, hs[0], "weft token --rotate")
		replaceMesh(t, hs)
		checkReplacement(t, hs, before)
	})

	t.Run("IPv6", func(t *testing.T) {
		hosts, hs := createHosts(t, "host1", "host2")
		launchMesh(t, hosts)
		for _, h := range hs {
			on(t, h, "weft set --ipv6")
		}
		before := deployForReplacement(t, hs, "--ipv6")
		pingsOverIPv6 := func() {
			t.Helper()
			passes(t, hs[0], "docker exec web1 ping -6 -c1 -W1 web2; docker exec app1 ping -6 -c1 -W1 app2")
			passes(t, hs[1], "docker run --rm --network shop busybox ping -6 -c1 -W1 app1")
		}
		pingsOverIPv6()
		replaceMesh(t, hs)
		checkReplacement(t, hs, before)
		pingsOverIPv6()
	})

	t.Run("systemd", func(t *testing.T) {
		hs := installedHosts(t, debianlab.Debian13, 2)
		for _, h := range hs {
			on(t, h, `umask 077
				echo 'the old mesh has this 4 password' >/etc/weft.password
				printf '%s\n' WEFT_PASSWORD_FILE=/etc/weft.password 'WEFT_PEERS="host1 host2"' \
					WEFT_IPALLOC_RANGE=10.32.0.0/12 WEFT_DNS_TTL=7 >/etc/default/weft
				systemctl start weft`)
		}
		before := deployForReplacement(t, hs)
		replaceMesh(t, hs)
		for _, h := range hs {
			on(t, h, "systemctl is-active weft; systemctl restart weft")
		}
		checkReplacement(t, hs, before)
	})

	t.Run("forged checkpoint", func(t *testing.T) {
		hosts, hs := createHosts(t, "host1", "host2")
		launchMesh(t, hosts)
		before := deployForReplacement(t, hs)
		writeHistory(t, hosts[0], (*history.Writer).ForgedCheckpoint)
		on(t, hs[0], "weft start")
		for _, h := range hosts {
			says(t, h, time.Minute, []string{"status", "ipam"}, "synthetic", "(100.0% of total)")
			says(t, h, time.Minute, listNotices, "no host can be removed")
		}
		replaceMesh(t, hs)
		checkReplacement(t, hs, before)
	})

	for name, worn := range map[string]struct {
		past    func(*history.Writer)
		symptom string
	}{
		"no decisions left": {(*history.Writer).LastDecision, "no host can be removed"},
		"full":              {func(w *history.Writer) { w.FormerVoters(4094) }, "4096 of at most 4096 hosts"},
	} {
		t.Run(name, func(t *testing.T) {
			hosts, hs := createHosts(t, "host1", "host2")
			do(t, hosts[0], "launch")
			do(t, hosts[0], "prime")
			writeHistory(t, hosts[0], worn.past)
			launchMesh(t, hosts)
			for _, h := range hosts {
				says(t, h, time.Minute, listNotices, worn.symptom)
			}
			before := deployForReplacement(t, hs)
			replaceMesh(t, hs)
			checkReplacement(t, hs, before)
		})
	}
}

// replaceMesh runs the steps of the guide, in which the first host creates the new mesh.
func replaceMesh[H namedRunner](t *testing.T, hs []H) {
	t.Helper()
	run := func(heading string, hs []H) {
		t.Helper()
		commands := quoted(t, section(t, replaceMeshGuide, heading), firstBlock)
		for _, h := range hs {
			t.Logf("%s, step %s:\n%s", h.Name(), heading, on(t, h, "exec 2>&1\n"+commands))
		}
	}
	const meshID = "weft report -f '{{.Router.Mesh}}'"
	oldMesh := on(t, hs[0], meshID)

	run("1. Prepare", hs[:1])
	file := quoted(t, section(t, replaceMeshGuide, "1. Prepare"), `>(/\S+)\)`)
	password := on(t, hs[0], "cat "+file)
	for _, h := range hs[1:] {
		on(t, h, "umask 077; echo "+password+" >"+file)
	}

	run("2. Leave the old mesh", hs)
	for _, h := range hs {
		on(t, h, "[ ! -e /etc/default/weft ] || sed -i /^WEFT_PASSWORD_FILE=/d /etc/default/weft")
	}
	run("3. Create the new mesh", hs[:1])
	run("4. Join, and claim the addresses", hs[1:])
	// Until all hosts have claimed their addresses, a host that allocates could take one of them.
	for _, h := range hs[1:] {
		passes(t, h, "weft status | grep 'Status: off'")
	}
	run("5. Allocate again", hs[1:])
	run("6. Check", hs)

	for _, h := range hs {
		on(t, h, "[ ! -e "+file+" ]")
		if on(t, h, meshID) == oldMesh {
			t.Fatalf("%s is still in the mesh %s", h.Name(), oldMesh)
		}
	}
}

// deployForReplacement gives each host what the guide promises to keep, and returns each host's inventory. The names
// of hostN's containers end in N. networkFlags are for the Docker network shop.
func deployForReplacement[H namedRunner](t *testing.T, hs []H, networkFlags ...string) (inventories []string) {
	t.Helper()
	for _, h := range hs {
		passes(t, h, "weft prime; docker network inspect weft")
		on(t, h, `n=`+strings.TrimPrefix(h.Name(), "host")+`
			weft set --dns-order shuffle --accept-routes
			docker network create -d weft --ipam-driver weft --subnet 10.40.9.0/24 `+strings.Join(networkFlags, " ")+` shop
			serve() {
				name=$1$n
				shift
				docker run -d --init --name $name "$@" busybox sh -c "echo $name >/tmp/index.html; exec httpd -f -h /tmp"
			}
			serve web --network weft --mac-address 02:00:00:00:00:0$n
			serve app --network shop --network-alias app
			serve db --network shop --ip 10.40.9.1$n --label weft.allow=app:80
			serve nameless --network shop --label weft.without-dns=true
			serve attached
			weft attach --allow app:80 --no-multicast-route --add-host printer:192.0.2.7 net:10.40.9.0/24 attached$n
			weft dns-add attached$n -h legacy$n.weft.local
			serve quiet
			weft attach --without-dns quiet$n
			weft dns-add 192.0.2.$n -h printer$n.weft.local
			weft expose --publish 8080:app$n:80
			ip link add lan0 up type veth peer name lan1
			ip link set lan1 up
			ip addr add 192.168.20$n.1/24 dev lan0
			weft expose --route 192.168.20$n.0/24 --network shop`)
	}
	on(t, hs[0], "weft client add laptop --network shop")

	checkReplacedTraffic(t, hs)
	for _, h := range hs {
		inventories = append(inventories, on(t, h, replacementInventory))
	}
	return inventories
}

// replacementInventory prints what must be the same in the old and the new mesh.
const replacementInventory = `weft settings | grep -v ^ipalloc-init | awk '{ print $1, $2 }'
	weft report -f '{{range .Attachments}}{{if .Running}}{{.Container}} {{.MAC}} {{.Addresses}} {{.Names}}
{{end}}{{end}}' | grep -v ^weft:
	weft report -f '{{range .Clients}}{{.Name}} {{.State}} {{.Addresses}} {{end}}{{range .Routes}}{{.Prefix}} {{end}}'
	for name in $(docker ps --format '{{.Names}}' | sort); do
		docker inspect -f '{{.Name}} {{.State.StartedAt}}' $name
		docker exec $name sh -c 'ip -4 route; grep -v : /etc/hosts'
	done`

// checkReplacement checks that the hosts work in the new mesh as they did before.
func checkReplacement[H namedRunner](t *testing.T, hs []H, before []string) {
	t.Helper()
	checkReplacedTraffic(t, hs)

	var addrs []string
	for i, h := range hs {
		if after := on(t, h, replacementInventory); after != before[i] {
			t.Errorf("%s had:\n%s\nand now has:\n%s", h.Name(), before[i], after)
		}
		passes(t, h, "weft doctor; ! weft status | grep Notice")

		on(t, h, "docker run -d --init --network shop busybox sleep 600")
		addrs = append(addrs, strings.Fields(on(t, h, "weft ps | cut -d' ' -f3-"))...)
	}

	slices.Sort(addrs)
	if unique := slices.Compact(slices.Clone(addrs)); len(unique) != len(addrs) {
		t.Errorf("an address is used twice: %v", addrs)
	}
}

// checkReplacedTraffic checks the names, published ports and access rules of deployForReplacement, between each host
// and the next.
func checkReplacedTraffic[H namedRunner](t *testing.T, hs []H) {
	t.Helper()
	for i, h := range hs {
		next := hs[(i+1)%len(hs)]
		here, there := strings.TrimPrefix(h.Name(), "host"), strings.TrimPrefix(next.Name(), "host")
		fetches := func(from, url, page string) {
			t.Helper()
			answers(t, h, "^"+page+"$", append([]string{"docker", "exec", from}, httpGet(url)...)...)
		}

		fetches("web"+here, "web"+there, "web"+there)
		fetches("app"+here, "db"+there, "db"+there)
		fetches("app"+here, "legacy"+there+".weft.local", "attached"+there)
		hostAddr := strings.Fields(on(t, h, "getent ahostsv4 "+next.Name()))[0]
		answers(t, h, "^app"+there+"$", httpGet(hostAddr+":8080")...)
		answers(t, h, `^192\.0\.2\.`+there+"$", "bash", "-c", "weft dns-lookup printer"+there)

		// The container without a name is on the same network, but no rule admits it.
		for _, name := range []string{"db", "attached"} {
			addr := on(t, h, "weft dns-lookup "+name+there)
			connect := " nc -w 1 " + addr + " 80 </dev/null"
			passes(t, h, "docker exec app"+here+connect)
			on(t, h, "! docker exec nameless"+here+connect)
		}
	}
}
