package integration

import (
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// namesCause waits until `weft doctor` with some arguments prints all texts, and has the given outcome.
func namesCause(t *testing.T, h *netlab.Host, args string, ok bool, texts ...string) {
	t.Helper()
	eventually(t, 30*time.Second, h.Name()+": weft doctor "+args, func() error {
		out, err := outputOf(h, "weft doctor "+args)
		if (err == nil) != ok {
			return errText("the exit status is wrong:\n" + out)
		}
		for _, text := range texts {
			if !strings.Contains(unwrapped(out), text) {
				return errText(text + " is missing in:\n" + out)
			}
		}
		return nil
	})
}

// testDoctorNamesCauses stages everyday accidents on host1, which has Docker, and host2. It removes its containers.
func testDoctorNamesCauses(t *testing.T, h, other *netlab.Host) {
	const run = "docker run -d --stop-timeout 0 --label accident "
	far := attachWorkload(t, other, "api")
	far.servesPorts(t, 80)
	createNetwork(t, h, "back")
	sh(t, h, run+"--name client --network weft --add-host vault:192.0.2.99 busybox sleep 1000")
	sh(t, h, run+"--name vault --network weft --network-alias api --label weft.allow=client:81 busybox httpd -f -p 127.0.0.1:81")
	sh(t, h, run+"--name apart --network back busybox sleep 1000")
	sh(t, h, run+"--name legacy busybox sleep 1000")

	t.Log("closed ports")
	namesCause(t, h, "client "+far.addr+":81", true, far.addr+" listens only on TCP 80")
	namesCause(t, h, "client vault:81", true, "vault listens on that port only at 127.0.0.1:81", "listen on 0.0.0.0")
	namesCause(t, other, "client vault:82", false, "no rule matches", "try: correct the port")
	docker(t, h, "exec", "vault", "httpd", "-p", "0.0.0.0:82")
	namesCause(t, other, "client vault:82", false, "try: add client:82")

	t.Log("rules that override the label, and a paused target")
	do(t, h, "attach", "--allow", "legacy:81", "vault")
	runHint(t, h, hintFor(t, other, "weft doctor client vault:82", "--allow overrides its label", "weft attach")+" vault")
	docker(t, h, "pause", "vault")
	namesCause(t, h, "", true, "Docker has paused vault")
	namesCause(t, other, "client vault:81", false, "vault is paused")
	followHint(t, h, "weft doctor vault", "vault is paused", "docker unpause")

	t.Log("no shared network, and names outside the mesh")
	namesCause(t, other, "client apart:80", false, "client is on weft, and apart is on back")
	namesCause(t, h, "client host2:22", false, "that is the name of a host")
	namesCause(t, h, "client legacy:80", false, "legacy is a container on this host that is outside the mesh")
	inspect := hintFor(t, h, "weft doctor client legacy:80", "outside the mesh", "weft doctor")
	runHint(t, h, hintFor(t, h, inspect, "is not on the mesh", "weft attach"))
	namesCause(t, h, "client legacy:80", true, "legacy listens on no TCP port")

	t.Log("/etc/hosts, and replicas")
	for _, asker := range []*netlab.Host{h, other} {
		namesCause(t, asker, "client vault:81", true, "the /etc/hosts of client maps vault to 192.0.2.99")
	}
	namesCause(t, h, "client api:80", false, "of the 2 replicas of api.weft", "on host1 first")
	docker(t, h, "exec", "client", "sh", "-c", "yes | head -c 2000000 >>/etc/hosts")
	namesCause(t, h, "client vault:81", true, "the /etc/hosts of client is not checked", "larger than")

	t.Log("a link to a file of the host")
	if err := h.WriteFile("/run/host-only", []byte("192.0.2.98 vault\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	client := "nsenter -a -t " + docker(t, h, "inspect", "-f", "{{.State.Pid}}", "client")
	sh(t, h, client+" sh -c 'umount /etc/hosts && ln -sf /run/host-only /etc/hosts'")
	if out := do(t, h, "doctor", "client", "vault:81"); strings.Contains(out, "/etc/hosts") {
		t.Errorf("doctor has followed the link:\n%s", out)
	}

	t.Log("the target's host is down")
	do(t, other, "stop")
	namesCause(t, h, "client "+far.addr+":80", false, "fails: host2 is off, or has stopped weft")
	do(t, other, "launch", "--resume")
	namesCause(t, h, "client "+far.addr+":80", true, "is answered")

	do(t, other, "detach", far.container)
	sh(t, h, "docker rm -f $(docker ps -qf label=accident)")
}
