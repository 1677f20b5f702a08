package integration

import (
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

const caddyBinary = "/var/cache/weft-test/caddy/usr/bin/caddy" // see scripts/deps.sh

// localCertificates makes Caddy issue its own certificates, so that it contacts no ACME server.
const localCertificates = "{\n\tlocal_certs\n\tskip_install_trust\n}\n"

// TestGuideHomeServer follows docs/home-server.md with Caddy and a symmetric NAT, and then turns each host off.
//
//weft:stage quick-start any-docker
func TestGuideHomeServer(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "nft", "curl", "ldd", caddyBinary)
	lab := newLab(t)
	public := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1")[0]
	gateway := newHosts(t, lab, netlab.HostOptions{}, "nat")[0]
	private := behindGateway(t, lab, gateway, 1, "host2", symmetric)
	if err := private.StartDocker(); err != nil {
		t.Fatal(err)
	}
	hs := guideHosts(t, "site", public, private)
	rented, home := hs[0], hs[1]

	const page = "docs/home-server.md"
	caddy := section(t, page, "Start Caddy on the rented server")
	rented.importPrograms(t, "caddy:2", caddyBinary, "XDG_DATA_HOME=/data exec caddy run --config /etc/caddy/Caddyfile")
	rented.save(t, "compose.yaml", quoted(t, caddy, firstBlock))
	rented.save(t, "Caddyfile", localCertificates+quoted(t, caddy, "(?s)```caddyfile\n(.*?)```"))
	home.save(t, "compose.yaml", quoted(t, section(t, page, "Start the application at home"), firstBlock))

	address := public.Addr().String()
	curl := "curl --insecure --resolve notes.example.com:443:" + address
	inLab := strings.NewReplacer("203.0.113.7", address, "curl", curl)
	withoutMail := strings.Replace(section(t, page, ""), section(t, page, mailHeading), "", 1)
	follow(t, hs, transcript(inLab.Replace(withoutMail)))

	const hello = "^Hello from home"
	visit := curl + " -sS --write-out '%{http_code}' https://notes.example.com"
	badGateway := func() {
		// Wait until Caddy has started.
		answers(t, rented, "^308$", "curl", "-sS", "--write-out", "%{http_code}", "http://"+address)

		// Even the first request of the outage gets an answer.
		if got := on(t, rented, visit); got != "502" {
			t.Errorf("the site answers %q, want 502", got)
		}
	}
	servesAtHome := func() { answers(t, home, hello, "curl", "-sS", "http://"+home.Addr().String()+":8080") }

	for _, outage := range []struct {
		off, other guideHost
		check      func()
	}{
		{home, rented, badGateway},
		{rented, home, servesAtHome},
	} {
		t.Logf("%s is off", outage.off.Name())
		outage.off.powerOff(t, lab, gateway)
		outage.check()
		outage.other.powerOff(t, lab, gateway)
		outage.other.powerOn(t, lab, gateway)
		outage.check()
		outage.off.powerOn(t, lab, gateway)
		answers(t, home, hello, "sh", "-c", visit)
	}
}
