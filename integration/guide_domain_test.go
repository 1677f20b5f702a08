package integration

import (
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestGuideOwnDomain follows both ways in docs/clients.md to reach a proxy under a public name. The
// phone has a full tunnel through the proxy's host, and verifies nginx's certificate.
//
//weft:stage quick-start any-docker
func TestGuideOwnDomain(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "docker", "curl", "dig", "dnsmasq", "ldd", "mount", "nginx", "openssl", "wg", "wg-quick")
	const page, site = "docs/clients.md", "photos.home.example.com"

	l := newRentedLab(t)
	if err := l.rented.StartDocker(); err != nil {
		t.Fatal(err)
	}
	hs := guideHosts(t, "proxy", l.rented)
	gateway := hs[0]
	certificate := importHTTPSProxy(t, gateway)

	do(t, l.rented, "launch", "--dns-upstream", l.serveDomain(t, "53", rentedPublicAddr))
	do(t, l.rented, "expose", "--route", "0.0.0.0/0", "--network", "weft")
	phone := newDevice(t, l.home, l.rented)
	phone.up(t, "phone", do(t, l.rented, "client", "add", "phone"))
	if err := phone.WriteFile("/run/ca.pem", []byte(certificate), 0o644); err != nil {
		t.Fatal(err)
	}

	rewriting := section(t, page, "Use your own domain")
	visit := "CURL_CA_BUNDLE=/run/ca.pem no_proxy='*' " + quoted(t, rewriting, `phone\$ (.*)`) + " --max-time 5"
	greeting := "^" + quoted(t, rewriting, `phone\$ .*\n(.*)`) + "$"
	const public, notice = "^" + rentedPublicAddr + "$", "none of them can resolve these targets of --dns-rewrite: proxy"

	t.Run("rewrite", func(t *testing.T) {
		onGateway, _, _ := strings.Cut(rewriting, "phone$")
		follow(t, hs, transcript(onGateway))
		answers(t, phone, greeting, "sh", "-c", visit)
	})

	t.Run("the endpoint stays public", func(t *testing.T) {
		answers(t, phone, public, "dig", "+short", "vpn.home.example.com")
	})

	t.Run("the host and its containers get the public answer", func(t *testing.T) {
		answers(t, gateway, public, "dig", "+short", "@169.254.53.1", site)
		answers(t, gateway, "Address: "+rentedPublicAddr, "docker", "exec", "proxy", "nslookup", "-type=a", site, "169.254.53.1")
	})

	t.Run("a stopped proxy is reported, and doctor passes", func(t *testing.T) {
		on(t, gateway, "docker kill proxy")
		answers(t, phone, public, "dig", "+short", site)
		answers(t, gateway, notice, "sh", "-c", `weft status | tr -s ' \n' ' '`)
		on(t, gateway, "weft doctor")

		on(t, gateway, "docker start proxy")
		stopsReporting(t, l.rented, "weft status", notice)
		answers(t, phone, greeting, "sh", "-c", visit)
	})

	t.Run("a gateway without DNS is reported", func(t *testing.T) {
		on(t, gateway, "weft set --no-dns")
		answers(t, gateway, "--dns-rewrite has no effect", "sh", "-c", `weft status | tr -s ' \n' ' '`)
		on(t, gateway, "weft set --no-dns=false")
	})

	t.Run("public record", func(t *testing.T) {
		recording := section(t, "docs/clients.md", "Use a public DNS record instead")
		upstream := l.serveDomain(t, "5300", quoted(t, recording, `\*\.home\.example\.com\. +A +(.*)`))
		on(t, gateway, "docker rm -f proxy; weft set --dns-rewrite= --dns-upstream "+upstream)
		follow(t, hs, transcript(recording))
		answers(t, phone, greeting, "sh", "-c", visit)
	})
}

// importHTTPSProxy creates the image my-proxy, in which nginx serves *.home.example.com. It returns the certificate.
func importHTTPSProxy(t *testing.T, h guideHost) (certificate string) {
	t.Helper()
	h.save(t, "nginx.conf", `daemon off; master_process off; user root; pid /tmp/nginx.pid;
events {}
http {
	access_log off;
	server {
		listen 443 ssl;
		ssl_certificate cert.pem;
		ssl_certificate_key key.pem;
		return 200 "Hello from the proxy\n";
	}
}`)
	on(t, h, `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key.pem -out cert.pem \
		-subj /CN=home.example.com -addext 'subjectAltName=DNS:*.home.example.com'`)

	h.importPrograms(t, "my-proxy", "/usr/sbin/nginx "+h.dir+"/*", `echo root:x:0:0::/: >/etc/passwd
echo root:x:0: >/etc/group
mkdir -p /var/lib/nginx
exec /usr/sbin/nginx -e stderr -c `+h.dir+"/nginx.conf")
	return on(t, h, "cat cert.pem")
}

// serveDomain starts a public DNS server, on which all names in home.example.com have one address. It returns the
// server's address and port.
func (l *rentedLab) serveDomain(t *testing.T, port, addr string) string {
	t.Helper()
	_, err := l.internet.Start("dnsmasq-"+port, "dnsmasq", "--keep-in-foreground", "--log-facility=-", "--port="+port,
		"--conf-file=/dev/null", "--pid-file=", "--user=root", "--no-resolv", "--no-hosts", "--local=/#/",
		"--address=/home.example.com/"+addr)
	if err != nil {
		t.Fatal(err)
	}
	answers(t, l.internet, "^"+addr+"$", "dig", "+short", "-p", port, "@"+strangerAddr, "home.example.com")
	return strangerAddr + ":" + port
}
