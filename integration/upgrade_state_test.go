package integration

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// usedMesh is a mesh of two hosts that has stored one of each kind of state that its release supports.
type usedMesh struct {
	release     string
	front, back *netlab.Host // front has the settings, ports, access rules and the client
	a, db       *workload    // on front; db admits only b
	b           *workload    // on back; the backend of the published ports

	token      string
	exposed    string            // front's own mesh address
	imports    map[string]string // addresses by name
	clientFile string            // a WireGuard client's configuration
}

// newUsedMesh installs a release on both hosts, creates a mesh, and fills it.
func newUsedMesh(t *testing.T, release string, front, back *netlab.Host) *usedMesh {
	t.Helper()
	m := &usedMesh{release: release, front: front, back: back, imports: map[string]string{}}
	install(t, released(t, release), front, back)
	var flags []string
	// 0.1.0 saved no flags.
	if m.since(release020) {
		flags = []string{"--dns-ttl", "7"}
	}
	launchMesh(t, []*netlab.Host{front, back}, flags...)

	m.a, m.db, m.b = attachWorkload(t, front, "a"), attachWorkload(t, front, "db"), attachWorkload(t, back, "b")
	m.db.servesPorts(t, 5432)
	echoesAt(t, m.b, ":7")
	serveUDPName(t, m.b, ":7", "b")
	echoesAt(t, front, ":5432")
	serveUDPName(t, front, "127.0.0.1:8125", "statsd")

	do(t, front, "attach", "ip:172.30.5.1/24", m.a.container) // outside the range
	do(t, front, "attach", "net:10.41.9.0/24", m.a.container) // in a subnet of its own
	do(t, front, "dns-add", "192.0.2.7", "-h", "printer.weft.local")
	do(t, back, "dns-add", "--cname", "printer.weft.local", "-h", "scanner.weft.local")
	oneMesh(t, m.a, m.b)

	if m.since(release020) {
		do(t, front, "token", "--rotate")
		m.exposed = do(t, front, "expose", "-h", "front.weft.local")
		do(t, front, "expose", "--publish", "8080:b:7")
		m.imports["pg"] = do(t, front, "expose", "--import", "pg:5432")
	}
	if m.since(release030) {
		do(t, front, "expose", "--publish", "8081:b:7/udp")
		do(t, front, "expose", "--publish", "8082:b:7", "--proxy-protocol", "v1")
		m.imports["stats"] = do(t, front, "expose", "--import", "stats:8125/udp")
		do(t, front, "dns-add", front.Addr().String(), "-h", "checked", "--check", "tcp:5432")
		do(t, front, "attach", "--allow", "b:5432", m.db.container)
		m.clientFile = do(t, front, "client", "add", "laptop")
	}
	if m.since(release040) {
		m.imports["cache"] = do(t, front, "expose", "--import", "cache.weft:6379:127.0.0.1:5432")
	}
	if m.since(release050) {
		do(t, front, "set", "--conn-limit", "150")
	}
	m.token = do(t, front, "token")

	// The other host has all of the state once it has the last name.
	do(t, front, "dns-add", "192.0.2.8", "-h", "last.weft.local")
	resolves(t, back, 30*time.Second, "last.weft.local", "192.0.2.8")
	oneMesh(t, m.a, m.b)
	m.works(t)
	return m
}

func (m *usedMesh) since(first string) bool { return atLeast(m.release, first) }

// published returns the address of a published port.
func (m *usedMesh) published(port int) string { return fmt.Sprint(m.front.Addr(), ":", port) }

// works checks that everything that newUsedMesh has stored is in effect.
func (m *usedMesh) works(t *testing.T) {
	t.Helper()
	const within = 30 * time.Second
	resolves(t, m.back, within, "printer.weft.local", "192.0.2.7")
	for name, addr := range m.imports {
		resolves(t, m.back, within, name+".weft.local", addr)
	}

	if m.since(release020) {
		outputHas(t, m.front, []string{"report"}, `"TTL": 7,`)
		outputHas(t, m.back, []string{"report"}, `"SecretsReplaced": 1,`)
		resolves(t, m.back, within, "front.weft.local", m.exposed)
		awaitEcho(t, m.b, m.exposed+":5432").Close()
		awaitEcho(t, m.back, m.published(8080)).Close()
		awaitEcho(t, m.b, m.imports["pg"]+":5432").Close()
	}
	if m.since(release030) {
		udpAnswers(t, udpClient(t, m.back, m.published(8081)), "b", "published")
		udpAnswers(t, udpClient(t, m.b, m.imports["stats"]+":8125"), "statsd", "imported")
		eventually(t, within, "the backend gets a PROXY header", func() error {
			got, err := asks(m.back, m.published(8082), "x")
			if err == nil && !strings.HasPrefix(got, "PROXY TCP4 ") {
				return errText(got)
			}
			return err
		})
		outputHas(t, m.front, []string{"status", "dns"}, "(check tcp:5432)")
		settles(t, "the access rule", allowed(m.b, m.db.addr+":5432"), denied(m.a, m.db.addr+":5432"))
		outputHas(t, m.front, []string{"client", "ls"}, "laptop")
	}
	if m.since(release040) {
		awaitEcho(t, m.b, m.imports["cache"]+":6379").Close()
	}
	if m.since(release050) {
		hasSetting(t, m.front, "conn-limit", "150")
	}
}

func hasSetting(t *testing.T, h *netlab.Host, name, value string) {
	t.Helper()
	if out := do(t, h, "settings"); !regexp.MustCompile(name + `\W+` + value + `\b`).MatchString(out) {
		t.Errorf("%s lacks the setting %s %s:\n%s", h.Name(), name, value, out)
	}
}
