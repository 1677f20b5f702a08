package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

const deployPage = "docs/deploy.md"

// documentedPlaybook returns the manual's playbook with a value for weft_flags, and a last task that uses the network.
func documentedPlaybook(t *testing.T, flags string) string {
	t.Helper()
	playbook := quoted(t, section(t, deployPage, "Set up the hosts"), firstBlock)
	return strings.Replace(playbook, `weft_flags: ""`, fmt.Sprintf("weft_flags: %q", flags), 1) +
		"    - {command: docker run --rm --network weft busybox true, changed_when: false}\n"
}

// ansibleHosts boots two whole hosts. play runs a playbook from their LAN's gateway, and checks that it succeeds with
// the given number of changes on each host.
func ansibleHosts(t *testing.T, root string) (hs []*debianlab.Host, play func(playbook string, changes int)) {
	t.Helper()
	netlab.Require(t, "ansible-playbook", "ssh")
	lan := newDebianLAN(t, root)
	inventory := "[weft]\n"
	for _, name := range []string{"host1", "host2"} {
		h := bootDebian(t, lan, name, debianlab.Options{Root: root})
		hs = append(hs, h)
		inventory += fmt.Sprintf("%s ansible_host=%v ansible_user=root\n", name, h.Addr())
	}

	dir := t.TempDir()
	save := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	deb, err := os.ReadFile(packaged(t, ".deb"))
	if err != nil {
		t.Fatal(err)
	}
	save("weft.deb", string(deb))
	save("inventory", inventory)
	save("ansible.cfg", "[defaults]\nhost_key_checking = false\nprivate_key_file = "+lan.SSHKey()+
		"\n[ssh_connection]\npipelining = true\nssh_args = -o UserKnownHostsFile=/dev/null\n")

	command := quoted(t, section(t, deployPage, "Set up the hosts"), "`(ansible-playbook .*?)`")
	return hs, func(playbook string, changes int) {
		t.Helper()
		save("weft.yaml", playbook)
		out := on(t, lan.Gateway, "cd "+dir+" && HOME=$PWD LC_ALL=C.UTF-8 "+command+" </dev/null 2>&1 | cat")

		_, recap, _ := strings.Cut(out, "PLAY RECAP")
		want := fmt.Sprintf("changed=%d unreachable=0 failed=0", changes)
		if strings.Count(strings.Join(strings.Fields(recap), " "), want) != len(hs) {
			t.Fatalf("want %s on each host, got:\n%s", want, out)
		}
	}
}

// TestGuidePlaybook runs the playbook on hosts that the playbook of 0.12.0 has set up with two flags.
//
//weft:stage quick-start
func TestGuidePlaybook(t *testing.T) {
	testenv.Long(t)
	hs, play := ansibleHosts(t, debianlab.Debian12)
	play(section(t, "integration/testdata/playbook-0.12.0.yaml", ""), 4)
	play(documentedPlaybook(t, "--mtu 1380"), 0)

	// The playbook starts a stopped router, applies a changed setting once, and keeps the other setting.
	for _, h := range hs {
		on(t, h, "weft stop")
	}
	play(documentedPlaybook(t, "--mtu 1360"), 2)
	play(documentedPlaybook(t, "--mtu 1360"), 0)
	for _, h := range hs {
		const want = "dns-ttl 7 saved mtu 1360 saved"
		if got := on(t, h, "weft settings | grep -E '^(dns-ttl|mtu) ' | xargs"); got != want {
			t.Errorf("%s has the settings %q, want %q", h.Name(), got, want)
		}
	}

	// New hosts take flags that only a launch can set.
	for _, h := range hs {
		on(t, h, "docker network rm weft; weft reset")
	}
	play(documentedPlaybook(t, "--ipalloc-range 10.64.0.0/14 --mtu 1380"), 1)
}

// webImages creates three versions of example/web, which start slowly, and two broken ones.
const webImages = `base=$(docker create busybox)
image() { docker commit --change "CMD [\"sh\", \"-c\", \"$2\"]" $base example/web:$1; }
for n in 1 2 3; do
	image $n "trap 'sleep 5; exit' TERM; echo version $n >/www/index.html; sleep 1; httpd -f -h /www & wait"
done
image crashing 'exit 1'
image unhealthy 'rm /www/index.html; httpd -f -h /www'
docker rm $base`

// startNginxContainer runs Debian's nginx on the project's network, and publishes it on port 8001. It takes the
// proxy_pass directive.
const startNginxContainer = `mkdir -p image/{etc,var/lib/nginx}; cd image
cp --parents -L /usr/sbin/nginx $(ldd /usr/sbin/nginx | grep -o '/[^ ]*') /etc/passwd /etc/group .
echo 'daemon off; user root; pid /nginx.pid; events {}
	http { access_log off; server { listen 80; location / { %s; } } }' >config
tar -c . | docker import - proxy
docker network create -d weft --ipam-driver weft shop_default
docker run -d --network shop_default -p 127.0.0.1:8001:80 proxy /usr/sbin/nginx -e stderr -c /config`

// TestGuideDeploy follows the guide with Debian's nginx, both on the host and in a container that resolves the service
// only once. Under traffic through both, it deploys two versions and three broken images.
//
//weft:stage quick-start
func TestGuideDeploy(t *testing.T) {
	testenv.Long(t)
	hs := installedHosts(t, debianlab.Debian13Full, 2)
	server, proxy := hs[0], hs[1]
	launchPair(t, hs)
	on(t, server, webImages+"\nmkdir shop")

	replay := func(heading string, h *debianlab.Host, file string) {
		t.Helper()
		text := section(t, deployPage, heading)
		if err := h.WriteFile(file, []byte(quoted(t, text, firstBlock)), 0o644); err != nil {
			t.Fatal(err)
		}
		follow(t, hs, transcript(strings.ReplaceAll(text, "host1# ", "host1# cd shop; ")))
	}

	// A second project has the same service in another version, which must get no request.
	replay("Start the service", server, "/root/shop/compose.yaml")
	on(t, server, "cp -r shop staging; cd staging; sed -i s/web:1/web:3/ compose.yaml; docker compose up -d --wait")
	replay("Put a proxy in front", proxy, "/etc/nginx/conf.d/shop.conf")
	proxyPass := quoted(t, section(t, deployPage, "Start the service"), "`(proxy_pass .*?)`")
	on(t, proxy, fmt.Sprintf(startNginxContainer, proxyPass))
	runSteps(t, proxy, "soon fetches 'version 1' 127.0.0.1:8001")

	// Each proxy has a client, which records the replies in a file with the proxy's name.
	ports := map[string]int{"host-nginx": 8000, "container-nginx": 8001}
	for name, port := range ports {
		on(t, proxy, fmt.Sprintf(`systemd-run --unit %[1]s-client --property RuntimeMaxSec=1200 sh -c \
			'while sleep 0.1; do curl -fsS -m 10 http://127.0.0.1:%[2]d; done >/root/%[1]s 2>&1'`, name, port))
		runSteps(t, proxy, "soon grep 'version 1' "+name)
	}

	replay("Deploy a new version", server, "/root/shop/deploy.sh")
	runSteps(t, proxy, "not grep 'version 3' host-nginx container-nginx")
	if out, _, err := proxy.Run("curl", "-fsS", "-m", "10", "http://127.0.0.1:8001"); err != nil {
		t.Fatalf("nginx in a container has lost the service after the deployment: %v%s", err, out)
	}

	useImage := func(tag string) string { return "cd shop; sed -i 's|/web:.*|/web:" + tag + "|' compose.yaml\n" }
	runSteps(t, server, useImage("3")+"sh deploy.sh web")

	// The last image has an invalid name, so Docker creates no container, and asks no registry.
	const failsCleanly = `before=$(docker compose ps -aq | sort)
		not sh deploy.sh web
		[ "$(docker compose ps -aq | sort)" = "$before" ]`
	for _, tag := range []string{"crashing", "unhealthy", "-"} {
		runSteps(t, server, useImage(tag)+failsCleanly)
	}

	// After an interrupted deployment, the script must not take both containers for old ones.
	runSteps(t, server, useImage("3")+"docker compose up -d --no-recreate --scale web=2 --wait\n"+failsCleanly)

	for name := range ports {
		on(t, proxy, "systemctl stop "+name+"-client")
		t.Logf("replies through %s:\n%s", name, on(t, proxy, "sort "+name+" | uniq -c"))
		if got := on(t, proxy, "sort -u "+name); got != "version 1\nversion 2\nversion 3" {
			t.Errorf("%s: want only replies from the three versions, got:\n%s", name, got)
		}
	}

	// Compose reports a container without a health check as healthy. It can get requests before the script rejects it.
	runSteps(t, server, `cd shop; docker compose up -d --no-recreate --scale web=1 --wait
		sed -i /healthcheck/d compose.yaml
		`+failsCleanly)
	runSteps(t, proxy, "soon weft doctor")
}
