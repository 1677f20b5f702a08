package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/debianlab"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// debian13Compose is Compose 2.26.1.
const debian13Compose = debianlab.Debian13 + "/usr/libexec/docker/cli-plugins/docker-compose"

// compose1 is Compose 1.29.2, on a host with the old Docker.
const compose1 = "docker-compose"

// shopServices has anonymous volumes, an external network, a profile, and a resolver whose fixed address is
// repeated in dns.
const shopServices = `services:
  resolver:
    image: dnsmasq
    stop_signal: KILL
    networks: {front: {ipv4_address: 172.29.5.53}}
  web:
    image: busybox
    command: httpd -f -h /uploads
    stop_signal: KILL
    dns: 172.29.5.53
    volumes: [/uploads]
    networks: {front: {ipv4_address: 172.29.5.80}, default: {}, proxy: {}}
  db:
    image: busybox
    command: httpd -f -h /data
    stop_signal: KILL
  admin:
    image: busybox
    command: sleep 1d
    stop_signal: KILL
    volumes: [/notes]
    profiles: [tools]
`

// edgeProject declares the network that shop shares. It takes the network driver and the IPAM driver.
const edgeProject = `services:
  proxy: {image: busybox, command: sleep 1d, stop_signal: KILL}
networks:
  default: {name: proxy, driver: %s, ipam: {driver: %s}}
`

const startResolver = `echo root:x:0:0::/:/bin/sh >/etc/passwd
exec /usr/sbin/dnsmasq --no-daemon --user=root --no-resolv --no-hosts --address=/mail.example/192.0.2.25`

// shopNetworks takes the network driver and the IPAM driver.
const shopNetworks = `networks:
  front: {driver: %[1]s, ipam: {driver: %[2]s, config: [{subnet: 172.29.5.0/24}]}}
  default: {driver: %[1]s, ipam: {driver: %[2]s}, internal: true}
  proxy: {external: true}
`

// shopOverride takes the scale of db and resolver, and that of web.
const shopOverride = `services:
  db: {volumes: ["data:/data"], scale: %[1]d}
  resolver: {scale: %[1]d}
  web: {scale: %[2]d}
volumes:
  data:
`

// TestGuideConvertProject takes a running project from bridges to two hosts, as docs/containers.md and
// docs/move-service.md describe.
//
//weft:stage quick-start
func TestGuideConvertProject(t *testing.T) {
	t.Parallel()
	t.Run("current", func(t *testing.T) {
		netlab.Require(t, "root", "current-docker")
		convertProject(t, netlab.HostOptions{Docker: true}, "docker compose")
	})
	t.Run("debian13", func(t *testing.T) {
		testenv.Long(t)
		netlab.Require(t, "root", debian13Compose, netlab.DebianDockerd("trixie"))
		convertProject(t, netlab.HostOptions{Docker: true, DockerSuite: "trixie"}, debian13Compose)
	})
	t.Run("debian12", func(t *testing.T) {
		testenv.Long(t)
		netlab.Require(t, "root", "old-docker")
		convertProject(t, netlab.HostOptions{Docker: true, OldDocker: true}, compose1)
	})
}

func convertProject(t *testing.T, options netlab.HostOptions, compose string) {
	netlab.Require(t, "dnsmasq", "ldd")
	hosts := newHosts(t, newLab(t), options, "host1", "host2")
	launchMesh(t, hosts)
	hs := guideHosts(t, "shop", hosts...)
	first, second := hs[0], hs[1]
	for _, h := range hs {
		h.importPrograms(t, "dnsmasq", "/usr/sbin/dnsmasq", startResolver)
	}

	const override = "docker-compose.override.yml"
	edge := guideHost{Host: first.Host, dir: first.dir + "/edge"}
	web, db, proxy, name := "shop-web-1", "shop-db-1", "edge-proxy-1", "name: shop\n"
	if compose == compose1 {
		web, db, proxy, name = "shop_web_1", "shop_db_1", "edge_proxy_1", ""
	}
	works := func(webHost guideHost) {
		t.Helper()
		inWeb := []string{"docker", "exec", web}
		answers(t, webHost, "^12 apples$", append(inWeb, httpGet("db")...)...)
		answers(t, webHost, "192.0.2.25", append(inWeb, "nslookup", "-type=a", "mail.example")...)
		answers(t, first, "^a photo$", append([]string{"docker", "exec", proxy}, httpGet("web")...)...)
	}

	on(t, first, "mkdir edge")
	edge.save(t, "compose.yaml", fmt.Sprintf(edgeProject, "bridge", "default"))
	on(t, edge, compose+" up -d")
	first.save(t, "compose.yaml", shopServices+fmt.Sprintf(shopNetworks, "bridge", "default"))
	first.save(t, override, fmt.Sprintf(shopOverride, 1, 1))
	tools := compose + " --profile tools"
	on(t, first, tools+" up -d")
	on(t, first, tools+" exec -T admin touch /notes/kept && "+tools+" stop admin")
	on(t, first, "docker exec "+db+" sh -c 'echo 12 apples >/data/index.html'")
	on(t, first, "docker exec "+web+" sh -c 'echo a photo >/uploads/index.html && chown 33 /uploads'")
	works(first)
	for _, step := range []string{"shop_default `driver: weft", "shop_front `driver: weft", "in the project edge"} {
		finds(t, first.Host, []string{web}, "host1", "container", "is not on the mesh", step)
	}

	// Doctor does not replace a bridge of Compose by hand, even for a container that Compose has not created.
	on(t, second, "docker network create -d weft --ipam-driver weft proxy && docker run --rm --network proxy busybox true")
	on(t, first, "docker create --name guest --network proxy busybox true")
	for _, container := range []string{proxy, "guest"} {
		finds(t, first.Host, []string{container}, "host1", "networks", "is on the bridge proxy", "proxy `driver: weft")
	}
	on(t, first, "docker rm guest")

	// The files change first. The subnet stays, and the external network is replaced too.
	converted := name + shopServices + fmt.Sprintf(shopNetworks, "weft", "weft")
	first.save(t, "compose.yaml", converted)
	edge.save(t, "compose.yaml", fmt.Sprintf(edgeProject, "weft", "weft"))
	asShop := strings.NewReplacer("docker compose", compose,
		"shop_default", "shop_default shop_front proxy", "shop-db-1", db)
	guide := asShop.Replace(section(t, "docs/containers.md", "Convert a project that has run before"))
	steps := transcript(guide)
	if len(steps) != 3 {
		t.Fatalf("the guide has the commands %v, want three", steps)
	}

	stop, remove, up := steps[0].command, steps[1].command, steps[2].command
	on(t, first, stop)
	on(t, edge, stop)
	on(t, first, remove)
	on(t, edge, up)
	on(t, first, up)
	works(first)

	finds(t, first.Host, []string{db}, "host1", "networks", "removed and recreated", "--alias admin")
	on(t, first, tools+" up -d --force-recreate admin")
	on(t, first, tools+" exec -T admin ls /notes/kept && "+tools+" rm -sf admin")
	healthy(t, first.Host, quoted(t, guide, "Run `weft doctor (.*?)`"))

	// web moves with its static IP, and its anonymous volume gets a name. The existing override file is edited.
	anonymous := on(t, first, "docker inspect -f '{{range .Mounts}}{{.Name}}{{end}}' "+web)
	converted = strings.Replace(converted, "[/uploads]", `["uploads:/uploads"]`, 1) + "volumes:\n  uploads:\n"
	for _, h := range hs {
		h.save(t, "compose.yaml", converted)
	}
	first.save(t, override, fmt.Sprintf(shopOverride, 1, 0))
	second.save(t, override, fmt.Sprintf(shopOverride, 0, 1))

	asWeb := strings.NewReplacer("docker compose", compose, " db", " web", "shop-db-1", web,
		"-i -v shop_data", "-i -v shop_uploads", "shop_data", anonymous, "/var/lib/postgresql/data", "/uploads")
	follow(t, hs, transcript(asWeb.Replace(section(t, "docs/move-service.md", "Copy the data"))))
	follow(t, hs, transcript(asWeb.Replace(section(t, "docs/move-service.md", "Start the database on its new host")))[:2])
	on(t, first, compose+" up -d")
	runsServices(t, first, "db", "proxy", "resolver")
	runsServices(t, second, "web")
	works(second)
	if owner := on(t, second, "docker exec "+web+" stat -c %u /uploads"); owner != "33" {
		t.Errorf("the volume belongs to user %s after the copy, want 33", owner)
	}
}

const halfConverted = `services:
  app: {image: busybox, stop_signal: KILL, command: sleep 1d, networks: [default, back], depends_on: [remote]}
  remote: {image: busybox, stop_signal: KILL, command: sleep 1d}
  db: {image: busybox, stop_signal: KILL, command: httpd -f -h /data, volumes: [/data], networks: [store]}
  cache: {image: busybox, stop_signal: KILL, command: sleep 1d, networks: [store]}
networks:
  back: {}
`

// Doctor recognizes a project that was converted by a plain `up`, or only in part. Its commands keep the
// data, and do not start the service remote, which has only a one-off container on this host.
func TestDoctorOnHalfConvertedProject(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	hosts := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1")
	launchMesh(t, hosts)
	h := guideHosts(t, "shop", hosts...)[0]
	const driver = "{driver: weft, ipam: {driver: weft}}\n"
	h.save(t, "compose.yaml", halfConverted+"  default: "+driver+"  store: {}\n")
	on(t, h, `docker compose up -d --no-deps app db cache
		docker compose run -T --name leftover remote true </dev/null
		docker exec shop-db-1 sh -c 'echo 12 apples >/data/index.html'
		echo 'services: {orphan: {image: busybox, network_mode: none, command: sleep 1d}}' | docker compose -f - up -d`)
	h.save(t, "compose.yaml", halfConverted+"  default: "+driver+"  store: "+driver)
	on(t, h, "docker compose up -d --no-deps app db cache")

	const lost = "its service name db does not resolve to it on shop_store"
	finds(t, h.Host, []string{"shop-db-1"}, "host1", "names", lost, "--force-recreate")
	finds(t, h.Host, []string{"shop-app-1", "shop-db-1:80"}, "host1", "access", "different subnets",
		"network shop_back `driver: weft")
	const recreate = "docker compose up -d --force-recreate --no-deps app db cache"
	on(t, h, recreate)
	answers(t, h, "^12 apples$", append([]string{"docker", "exec", "shop-cache-1"}, httpGet("db")...)...)

	h.save(t, "compose.yaml",
		strings.Replace(halfConverted, "back: {}\n", "back: "+driver, 1)+"  default: "+driver+"  store: "+driver)
	_, shown := doctor(t, h.Host, "shop-app-1", "shop-db-1:80")
	on(t, h, "docker compose stop && "+quoted(t, shown, "run `(docker network rm [^`]*)`")+" && "+recreate)
	answers(t, h, "^weft$", "docker", "network", "inspect", "-f", "{{.Driver}}", "shop_back")
	answers(t, h, "^12 apples$", append([]string{"docker", "exec", "shop-cache-1"}, httpGet("db")...)...)
	on(t, h, "docker rm leftover")
	runsServices(t, h, "app", "cache", "db", "orphan")

	on(t, h, `docker compose run -d --name oneoff db
		docker network create -d weft --ipam-driver weft --label com.docker.compose.project=shop extra
		docker network connect extra shop-db-1
		docker network connect shop_default shop-db-1`)
	for _, container := range []string{"shop-db-1", "shop-cache-1", "oneoff"} {
		eventually(t, 30*time.Second, "doctor passes for "+container, func() error {
			if d, shown := doctor(t, h.Host, container); len(d.wrong()) > 0 {
				return errText(shown)
			}
			return nil
		})
	}
}
