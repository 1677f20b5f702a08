package integration

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"debug/elf"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// ingressDir is where each host has a copy of examples/ingress.
const ingressDir = "/run/ingress/"

// The ingress example works as documented. Traefik serves every request while all replicas are replaced and all
// routers restart, and Prometheus follows the replicas.
//
//weft:stage any-docker
func TestIngress(t *testing.T) {
	netlab.Require(t, "root", "docker")
	bin := condaBin(t, "traefik")
	hs := catalogHosts(t, newLab(t), "host1", "host2", "host3")
	trust := installIngress(t, hs, bin)
	// The second Traefik uses blocking queries instead of polling.
	editIngress(t, hs[1], "traefik.yml", "refreshInterval: 1s", "watch: true")
	editIngress(t, hs[0], "prometheus.yml", ": 15s", ": 1s")
	for i, h := range hs[:2] {
		sh(t, h, fmt.Sprintf("f=/proc/sys/net/bridge/bridge-nf-call-iptables; [ ! -e $f ] || echo %d >$f", 1-i))
	}

	sh(t, hs[0], ingressCompose("")+" up -d")
	sh(t, hs[1], ingressCompose("")+" up -d traefik")
	replicas := make([]string, len(hs))
	for i, h := range hs {
		replicas[i] = startAPI(t, h)
	}

	for _, h := range hs[:2] {
		if id := docker(t, h, "ps", "-q", "-f", "name=traefik", "-f", "status=running"); id == "" {
			t.Fatal("Traefik has exited: ", sh(t, h, ingressCompose("")+" logs traefik"))
		}
	}

	var loads []*requestLoad
	for i, name := range []string{"polling Traefik", "watching Traefik"} {
		client := proxyClient(hs[2], hs[i].Addr().String()+":443", trust)
		loads = append(loads, startRequests(t, name, client, "https://api.example.com/"))
		defer loads[i].finish()
	}

	balanced := func(after string, replicas ...string) {
		t.Helper()
		for _, l := range loads {
			l.restartWindow()
		}
		for _, l := range loads {
			eventually(t, time.Minute, l.proxy+" after "+after, func() error { return l.servedBy(replicas) })
		}
	}
	balanced("its start", replicas...)
	doubtsNothing(t, hs[0])
	for _, l := range loads {
		l.forbidFailures()
	}
	checkPassword(t, proxyClient(hs[2], hs[0].Addr().String()+":443", trust))

	replace := func(i int) {
		t.Helper()
		stopping, err := hs[i].Start("stop-api", "docker", "stop", replicas[i])
		if err != nil {
			t.Fatal(err)
		}
		balanced("SIGTERM", replicas[(i+1)%3], replicas[(i+2)%3])
		// The replica drains until it is killed.
		if !testenv.ChecksTiming() {
			docker(t, hs[i], "kill", replicas[i])
		}
		ended(t, "docker stop", stopping)
		replicas[i] = startAPI(t, hs[i])
		balanced("the start of a replica", replicas...)
	}
	replace(0)
	replace(1)
	restartRouters(t, syscall.SIGKILL, time.Second, hs[0])
	restartRouters(t, syscall.SIGTERM, time.Second, hs...)
	balanced("a restart of all routers", replicas...)
	// A watching Traefik waits 5 s or more before it reconnects.
	eventually(t, 2*time.Minute, "Traefik watches again", func() error {
		return hasParts(do(t, hs[1], "status"), "Watchers: 2")
	})
	replace(2)

	for i, h := range hs {
		addr := docker(t, h, "inspect", "-f", "{{.NetworkSettings.Networks.weft.IPAddress}}", replicas[i])
		query := fmt.Sprintf(`api_ready{service="api",host=%q,instance="%s:8080"} and on() count(up) == 3`, h.Name(), addr)
		eventually(t, time.Minute, "Prometheus scrapes the new replicas", func() error { return hasResult(hs[0], query) })
	}
}

// catalogHosts is like networkHosts, with the catalog enabled on all hosts.
func catalogHosts(t *testing.T, lab *netlab.Lab, names ...string) []*netlab.Host {
	t.Helper()
	return catalogHostsWith(t, lab, nil, names...)
}

// catalogHostsWith is catalogHosts with more flags for the host that creates the mesh.
func catalogHostsWith(t *testing.T, lab *netlab.Lab, flags []string, names ...string) []*netlab.Host {
	t.Helper()
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, names...)
	launch := append([]string{"launch", "--catalog"}, flags...)
	for _, h := range hs {
		if err := h.ImportImage("busybox"); err != nil {
			t.Fatal(err)
		}
		do(t, h, launch...)
		do(t, h, "prime")
		hasNetwork(t, h)
		launch = []string{"launch", "--catalog", do(t, hs[0], "token")}
	}
	waitPeers(t, hs...)
	return hs
}

// ingressCompose returns the command for a Compose file of the example, with the test's overrides.
func ingressCompose(subdir string) string {
	return "cd " + ingressDir + subdir + " && docker-compose -f compose.yaml -f test.yaml"
}

// startAPI starts or replaces a host's replica, and returns its short ID.
func startAPI(t *testing.T, h *netlab.Host) string {
	t.Helper()
	sh(t, h, ingressCompose("api")+" up -d --force-recreate")
	id := docker(t, h, "ps", "-q", "--filter", "label=com.docker.compose.service=api")
	t.Cleanup(func() { h.Docker("rm", "-f", id) })
	return id
}

// installIngress copies the example and a certificate to the hosts. Overrides replace the images, which tests do
// not download, with the same programs in busybox. It returns a configuration that trusts the certificate.
func installIngress(t *testing.T, hs []*netlab.Host, bin string) *tls.Config {
	t.Helper()
	files := map[string]string{}
	for _, name := range []string{"compose.yaml", "traefik.yml", "tls.yml", "prometheus.yml", "api/compose.yaml"} {
		text, err := os.ReadFile("../examples/ingress/" + name)
		if err != nil {
			t.Fatal(err)
		}
		files[name] = string(text)
	}

	files["test.yaml"] = fmt.Sprintf(`services:
  traefik:
    image: busybox
    labels: {org.opencontainers.image.title: Traefik} # as in Traefik's image
    command: /opt/traefik
    volumes: ["%[1]s:/opt:ro", "%[2]s:%[2]s:ro"]
    stop_grace_period: 0s
  prometheus:
    image: busybox
    command: /opt/prometheus --config.file=/etc/prometheus/prometheus.yml
    volumes: ["%[1]s:/opt:ro"]
    stop_grace_period: 0s
`, bin, elfInterpreter(t, bin+"/traefik"))

	// The users form a label that spans several oplog entries.
	var users []string
	for i := range 100 {
		hash := sha1.Sum(fmt.Append(nil, "password", i))
		users = append(users, fmt.Sprintf("user%d:{SHA}%s", i, base64.StdEncoding.EncodeToString(hash[:])))
	}
	files["api/test.yaml"] = `services:
  api:
    healthcheck: {timeout: 5m, start_period: 5m}
    labels:
      traefik.http.routers.private.rule: Path("/metrics")
      traefik.http.routers.private.priority: "100"
      traefik.http.routers.private.middlewares: users
      traefik.http.middlewares.users.basicauth.users: "` + strings.Join(users, ",") + "\"\n"
	// An overloaded machine may need longer than the example allows.
	if !testenv.ChecksTiming() {
		files["api/test.yaml"] += "    environment: {DRAIN: 600}\n    stop_grace_period: 10m\n"
	}

	files["cert.pem"], files["key.pem"] = selfSigned(t, "api.example.com")
	for _, h := range hs {
		sh(t, h, "mkdir -p "+ingressDir+"api")
		for name, text := range files {
			if err := h.WriteFile(ingressDir+name, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(files["cert.pem"]))
	return &tls.Config{RootCAs: roots}
}

// elfInterpreter returns the path of the loader that a program needs, even if it uses no library.
func elfInterpreter(t *testing.T, program string) string {
	t.Helper()
	f, err := elf.Open(program)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	section := f.Section(".interp")
	if section == nil {
		return "/dev/null" // harmless to mount
	}
	path, err := section.Data()
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimRight(string(path), "\x00")
}

// editIngress replaces text in a host's copy of the example.
func editIngress(t *testing.T, h *netlab.Host, name, old, with string) {
	t.Helper()
	sh(t, h, fmt.Sprintf("grep -q '%s' %[3]s && sed -i 's/%[1]s/%[2]s/' %[3]s", old, with, ingressDir+name))
}

// selfSigned returns a certificate and its key in PEM format.
func selfSigned(t *testing.T, name string) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	template := &x509.Certificate{DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
}

// checkPassword checks that Traefik has received the last user in the long label.
func checkPassword(t *testing.T, client *http.Client) {
	t.Helper()
	for password, want := range map[string]int{"password99": http.StatusOK, "wrong": http.StatusUnauthorized} {
		resp, err := client.Get("https://user99:" + password + "@api.example.com/metrics")
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("with %s: %s, want %d", password, resp.Status, want)
		}
	}
}
