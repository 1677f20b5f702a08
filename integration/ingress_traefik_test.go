package integration

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// traefikProject is started twice. Every server answers with its project and service.
const traefikProject = `x-server: &server
  image: busybox
  stop_grace_period: 0s
  command: [sh, -c, 'mkdir -p /w; echo $$0 >/w/index.html; exec httpd -f -h /w', '${P}']
  expose: [80]
  networks: [weft]
services:
  web:
    <<: *server
    labels: [traefik.enable=true, 'traefik.http.routers.${P}.rule=Host("${P}.test")']
  plain:
    <<: *server
    labels: [traefik.enable=true]
networks: {weft: {external: true}}
`

// Traefik routes the same containers alike through its Docker provider on their host, and through the catalog on
// another.
//
//weft:stage any-docker
func TestTraefikProviders(t *testing.T) {
	netlab.Require(t, "root", "docker")
	bin := condaBin(t, "traefik")
	hs := catalogHosts(t, newLab(t), "host1", "host2")
	local, remote := hs[0], hs[1]
	const otherImage = "org.opencontainers.image.title=proxy"
	fromCatalog := []string{"--providers.consulCatalog.endpoint.address=169.254.53.1:8500",
		"--providers.consulCatalog.refreshInterval=1s", "--providers.consulCatalog.exposedByDefault=true"}
	startTraefik(t, local, bin, otherImage, "--providers.docker.exposedByDefault=false")
	startTraefik(t, remote, bin, otherImage, fromCatalog...)

	if err := local.WriteFile("/run/compose.yaml", []byte(traefikProject), 0o644); err != nil {
		t.Fatal(err)
	}
	compose := func(project, args string) {
		sh(t, local, "P="+project+" docker-compose -f /run/compose.yaml -p "+project+" "+args)
	}
	compose("shop", "up -d")
	compose("blog", "up -d")

	serve := func(name, network string, labels ...string) {
		args := []string{"run", "-d", "--name", name, "--stop-timeout", "0", "--network", network}
		if network == "weft" {
			args = append(args, "--expose", "80")
		}
		for _, l := range labels {
			args = append(args, "--label", "traefik."+l)
		}
		docker(t, local, append(args, "busybox", "sh", "-c", "mkdir -p /w; echo "+name+" >/w/index.html; exec httpd -f -h /w")...)
	}
	const login = "http.middlewares.login.basicauth.users=ada:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
	serve("admin", "weft", "enable=false")
	serve("wiki", "weft", `http.routers.wiki.rule=Host("wiki.test")`, "http.routers.wiki.middlewares=login@docker")
	serve("gate", "weft", "enable=true", login, "http.routers.gate.middlewares=login",
		`http.routers.mirror.rule=Host("mirror.test")`, "http.routers.mirror.service=web-shop@docker")
	docker(t, local, "run", "-d", "--name", "vpn", "--stop-timeout", "0", "--network", "weft", "busybox", "sleep", "3600")
	serve("files", "container:vpn", "enable=true", "http.services.files.loadbalancer.server.port=80",
		`http.routers.files.rule=Host("files.test")`,
		`http.routers.locked.rule=Host("locked.test")`, "http.routers.locked.middlewares=login@docker")

	want := map[string]string{
		// These routers have no service.
		"shop.test": "shop",
		"blog.test": "blog",

		// The default rule applies.
		"plain-shop": "shop",
		"plain-blog": "blog",
		"plain":      "404",
		"web":        "404",

		// These containers are not enabled.
		"admin":     "404",
		"wiki":      "404",
		"wiki.test": "404",

		// One router has no rule, and one refers to a default service.
		"gate":        "401",
		"mirror.test": "shop",

		// These routers belong to a sidecar, and one refers to a middleware.
		"files.test":  "files",
		"locked.test": "401",
	}
	routesAlike := func(when string, proxies ...*netlab.Host) {
		t.Helper()
		for _, h := range proxies {
			eventually(t, 2*time.Minute, "Traefik on "+h.Name()+" "+when, func() error { return traefikAnswers(h, want) })
		}
	}
	routesAlike("routes all containers", local)

	// Without the label of its image, Traefik serves no route, rather than one without its password.
	eventually(t, time.Minute, "Traefik gets no labels", func() error {
		return errors.Join(
			hasParts(do(t, remote, "status"), "container traefik queries the catalog as Traefik does", "weft.catalog=labels"),
			traefikAnswers(remote, map[string]string{"shop.test": "404", "gate": "404", "plain-shop": "404", "files": "404"}))
	})
	docker(t, remote, "rm", "-f", "traefik")
	startTraefik(t, remote, bin, "weft.catalog=labels", fromCatalog...)
	routesAlike("routes all containers", remote)
	if status := do(t, remote, "status"); strings.Contains(status, "weft.catalog") {
		t.Errorf("the notice remains after its hint was followed:\n%s", status)
	}

	// At startup, the router must notice that the sidecar has stopped.
	endRouter(t, local, syscall.SIGTERM)
	docker(t, local, "stop", "files")
	do(t, local, "launch", "--catalog")
	want["files.test"], want["locked.test"] = "404", "404"
	routesAlike("drops the sidecar", local, remote)

	// The Docker provider sends requests to one-off containers, and the catalog must not.
	compose("shop", "run -d web sleep 3600")
	docker(t, local, "start", "files")
	want["files.test"], want["locked.test"] = "files", "401"
	routesAlike("ignores a one-off container", remote)
	list := docker(t, remote, "exec", "traefik", "wget", "-qO-", "http://169.254.53.1:8500/v1/catalog/services")
	if strings.Contains(list, "run") {
		t.Errorf("the catalog lists a one-off container: %s", list)
	}
	if err := hasParts(docker(t, remote, "exec", "traefik", "wget", "-qO-",
		"http://169.254.53.1:8500/v1/health/service/web.weft"), "shop.test", "blog.test"); err != nil {
		t.Error(err)
	}
}

// startTraefik starts Traefik in a container of that name, with one provider.
func startTraefik(t *testing.T, h *netlab.Host, bin, label string, provider ...string) {
	t.Helper()
	loader := elfInterpreter(t, bin+"/traefik")
	docker(t, h, append([]string{
		"run", "-d", "--name", "traefik", "--network", "weft", "--stop-timeout", "0", "--label", "traefik.enable=false",
		"--label", label,
		"-v", bin + ":/opt:ro", "-v", loader + ":" + loader + ":ro", "-v", "/var/run/docker.sock:/var/run/docker.sock",
		"busybox", "/opt/traefik", "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false",
		"--entryPoints.web.address=:80", "--providers.providersThrottleDuration=100ms",
	}, provider...)...)
	t.Cleanup(func() {
		if t.Failed() {
			out, stderr, _ := h.Run("docker", "logs", "--tail", "30", "traefik")
			t.Logf("Traefik on %s:\n%s%s", h.Name(), out, stderr)
		}
	})
}

// traefikAnswers requests each site four times, and checks that the body or the error status is always the wanted one.
func traefikAnswers(h *netlab.Host, want map[string]string) error {
	sites := slices.Sorted(maps.Keys(want))
	out, stderr, _ := h.Run("docker", "exec", "traefik", "sh", "-c", `for site in `+strings.Join(sites, " ")+`; do
		echo $site $(for i in 1 2 3 4; do wget -qO- --header "Host: $site" http://127.0.0.1/ 2>&1; done |
			sed -E 's|.*HTTP/1.1 ([0-9]+).*|\1|' | sort -u)
	done`)

	var wanted []string
	for _, site := range sites {
		wanted = append(wanted, site+" "+want[site])
	}
	if got := strings.Split(strings.TrimSpace(out), "\n"); !slices.Equal(got, wanted) {
		return fmt.Errorf("got %q, want %q %s", got, wanted, stderr)
	}
	return nil
}
