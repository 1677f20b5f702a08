package integration

import (
	"strings"
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
)

// podmanGuideImages creates the guide's images for both engines. Their page is the container's $PLACE.
const podmanGuideImages = `docker export -o root.tar "$(docker create busybox)"
for image in web:80 db:5432; do
	serve="trap exit TERM; echo \$PLACE >/www/index.html; httpd -f -p ${image#*:} -h /www & wait"
	for engine in docker podman; do
		$engine import --change "CMD [\"sh\", \"-c\", \"$serve\"]" root.tar docker.io/example/${image%:*}
	done
done`

// TestGuidePodmanCompose runs the Compose example of docs/podman.md with both programs that the page names.
// host1 uses Podman, and host2 uses Docker.
//
//weft:stage quick-start
func TestGuidePodmanCompose(t *testing.T) {
	testenv.Long(t)
	hs := installedHosts(t, debianlab.Debian13Podman, 2)
	podman, docker := hs[0], hs[1]
	page := section(t, "docs/podman.md", "Compose")
	example := quoted(t, page, firstBlock)
	for _, h := range hs {
		saveFiles(t, h, map[string]string{"/etc/containers/containers.conf.d/lab.conf": withoutLimits})
		on(t, h, podmanGuideImages)
	}
	on(t, podman, "systemctl start podman.socket; weft launch --no-port-mapping")
	on(t, docker, "ssh host1 weft token | weft launch --no-port-mapping --token-file -")
	on(t, podman, quoted(t, page, "`(podman network create .*?)`"))

	projects := []podmanProject{
		{name: "shop", program: "podman compose", web: "shop-web-1", port: "8080"},
		{name: "blog", program: "podman-compose", web: "blog_web_1", port: "8081"},
	}
	for _, project := range projects {
		unlabeled := strings.Replace(example, `, labels: {weft.named: "true"}`, "", 1)
		override := "services: {web: {environment: [PLACE=web]}, db: {environment: [PLACE=" + project.name + "]}}"
		project.save(t, podman, unlabeled, override)
		// The exit status of podman-compose depends on its version.
		out := on(t, podman, "cd "+project.name+"; "+project.program+" up -d 2>&1 || true")
		if networks := on(t, podman, "podman network ls"); strings.Contains(networks, project.name+"_default") {
			t.Fatalf("%s has created a network without the label:\n%s", project.program, out)
		}

		project.save(t, podman, example, override)
		project.run(t, podman, "up -d")
		answers(t, podman, "^web$", httpGet(podman.Addr().String()+":"+project.port)...)
	}

	for _, project := range projects {
		project.reachesOnly(t, podman, project.name)
		timesOut(t, podman, "podman run --rm --network "+project.name+"_default docker.io/example/web", "db:5432")
	}

	// The databases move to the Docker host.
	elsewhere := quoted(t, page, "`(scale: 0, .*?)`")
	ipam := quoted(t, page, "`(networks: .*?)`")
	for _, project := range projects {
		project.run(t, podman, "down")
		project.save(t, podman, example, "services: {web: {depends_on: [db]}, db: {"+elsewhere+"}}")
		project.run(t, podman, "up -d")
		project.save(t, docker, example, ipam+"\nservices: {web: {scale: 0}, db: {environment: [PLACE=moved-"+project.name+"]}}")
		on(t, docker, "cd "+project.name+"; docker compose up -d")
	}
	for _, project := range projects {
		project.reachesOnly(t, podman, "moved-"+project.name)
		on(t, podman, "weft doctor "+project.web)
	}

	// Follow the hint about a bridge with DNS.
	on(t, podman, "podman network create app; podman network connect app shop-web-1")
	create := quoted(t, on(t, podman, "weft status"), "replace app with a bridge from `(.*?)`")
	on(t, podman, "podman network disconnect app shop-web-1; "+create+" plain; podman network connect plain shop-web-1")
	projects[0].reachesOnly(t, podman, "moved-shop")
	for _, h := range hs {
		on(t, h, "weft doctor")
	}
}

// podmanProject is a copy of the guide's project.
type podmanProject struct {
	name    string
	program string // runs it on Podman
	web     string // the container of that service
	port    string // where web is published
}

func (p podmanProject) save(t *testing.T, h *debianlab.Host, file, override string) {
	t.Helper()
	saveFiles(t, h, map[string]string{
		"/root/" + p.name + "/compose.yaml":          strings.Replace(file, "8080", p.port, 1),
		"/root/" + p.name + "/compose.override.yaml": override,
	})
}

func (p podmanProject) run(t *testing.T, h *debianlab.Host, args string) {
	t.Helper()
	on(t, h, "cd "+p.name+"; "+p.program+" "+args)
}

// reachesOnly checks that each request from web to db gets the same page.
func (p podmanProject) reachesOnly(t *testing.T, h *debianlab.Host, page string) {
	t.Helper()
	const get = "timeout 10 wget -qO- db:5432"
	answers(t, h, "^"+page+"$", "podman", "exec", p.web, "sh", "-c", get)
	got := on(t, h, "podman exec "+p.web+" sh -c 'for i in $(seq 20); do "+get+" || echo failed; done | sort -u'")
	if got != page {
		t.Errorf("%s gets the pages %q, want only %s", p.web, got, page)
	}
}
