package integration

import (
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// startIsRefused creates a container with flags, and with a second network unless that is empty. Its start must fail
// twice, because Docker 29 would forget the network after a refusal that comes too late.
func startIsRefused(t *testing.T, h *netlab.Host, flags, second, want string) {
	t.Helper()
	sh(t, h, "docker create --name refused "+flags+" busybox true")
	if second != "" {
		sh(t, h, "docker network connect "+second+" refused")
	}
	for attempt := range 2 {
		if out, err := outputOf(h, "docker start refused"); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s, start %d: %v, want a refusal with %q:\n%s", flags, attempt+1, err, want, out)
		}
	}
	sh(t, h, "docker rm -f refused")
}

//weft:stage failures any-docker
func TestPortsDoNotBypassRules(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "busybox")
	h := withNetwork(t, newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1"))[0]
	const (
		ruled    = "--network weft --label weft.allow=api:80 "
		bypasses = "port 80/tcp bypasses its access rules"
		daemon   = " --stop-signal KILL busybox sleep 1d"
	)
	sh(t, h, `docker network create -d weft --ipam-driver weft --internal data
		docker network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 local`)

	for _, tt := range []struct{ flags, second string }{
		{"-p 8080:80", ""},
		{"-p 80", ""},
		{"-p 8080-8081:79-80 --label weft.allow=*:79", ""},
		{"-P --expose 80", ""},
		{"-p 8080:80", "bridge"},
		{"-p 0.0.0.0:8080:80", "local"},
	} {
		startIsRefused(t, h, ruled+tt.flags, tt.second, bypasses)
	}
	for _, flags := range []string{
		"--expose 80",
		"-p 127.0.0.1:8080:80",
		"-p 8080:80 --label weft.allow=api:80,published:80",
		"-P --expose 80 --label weft.allow=*:80",
	} {
		sh(t, h, "docker run --rm "+ruled+flags+" busybox true")
	}
	sh(t, h, "docker run --rm --network data --label weft.allow=api -p 8080:80 busybox true")
	sh(t, h, "docker create --rm --name local "+ruled+"-p 8080:80 busybox true; docker network connect local local; docker start -a local")

	// These refusals depend on an endpoint's options.
	sh(t, h, "docker run -d --name first --network weft --mac-address 02:00:00:00:00:09"+daemon)
	startIsRefused(t, h, "--network weft --mac-address 02:00:00:00:00:09", "", "is in use by")

	// An existing container gets rules, and keeps starting.
	sh(t, h, "docker run -d --name db --network weft --label weft.audit=true -p 8080:80"+daemon)
	answers(t, h, "check.*published with -p(?s:.*)80/tcp", weft, "denied")
	if out, err := outputOf(h, "weft attach --allow api:80 db"); err != nil || !strings.Contains(unwrapped(out), bypasses) {
		t.Errorf("weft attach --allow: %v, want a warning:\n%s", err, out)
	}
	const codes = "{{range .Router.NoticeDetails}}{{.Code}} {{end}}"
	sh(t, h, "docker restart db")
	answers(t, h, "rules-bypassed", weft, "report", "-f", codes)
	sh(t, h, "docker stop db")
	do(t, h, "set", "--log-level=debug")
	answers(t, h, "replacement-refused", weft, "report", "-f", codes)
	sh(t, h, "docker start db")
	do(t, h, "attach", "--allow", "published:80", "db")
	stopsReporting(t, h, "weft status", bypasses)
	sh(t, h, "docker rm -f db first")
}
