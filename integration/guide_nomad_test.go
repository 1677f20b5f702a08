package integration

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestNomadGuide takes its commands, its networks and its job from docs/nomad.md, and runs that job on each network.
//
//weft:stage orchestrators any-docker
func TestNomadGuide(t *testing.T) {
	testenv.Long(t)
	nomad := filepath.Join(condaBin(t, "nomad"), "nomad")
	netlab.Require(t, "root", "docker", "busybox", "iptables")
	lab := newLab(t)
	client := newHosts(t, lab, netlab.HostOptions{Docker: true}, "client")[0]
	other := newHosts(t, lab, netlab.HostOptions{}, "other")[0]
	write := func(path, text string) {
		t.Helper()
		if err := client.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// Lab hosts share /opt, and have no systemd.
	inLab := strings.NewReplacer("/opt/", "/run/", "/etc/", "/run/", "systemctl restart nomad", "")
	guide := inLab.Replace(section(t, "docs/nomad.md", ""))

	do(t, other, "launch")
	write("/run/weft.token", do(t, other, "token"))
	binDir := quoted(t, guide, "`portmap` into `(.*?)`")
	sh(t, client, "install -D -t "+binDir+" "+referencePlugins(t)+"/portmap")
	runHint(t, client, "set -e; export WEFT_BIN_DIR="+binDir+"\n"+quoted(t, guide, firstBlock))
	for _, file := range regexp.MustCompile("`(\\S+conflist)`[^`]*"+firstBlock).FindAllStringSubmatch(guide, -1) {
		write(file[1], file[2])
	}
	startNomad(t, client, nomad)
	docker(t, client, "create", "--name", "image", "busybox", "sh", "-c",
		"echo $NOMAD_JOB_NAME >/local/index.html; httpd -p 5432 -h /local; exec httpd -f -p 8080 -h /local")
	docker(t, client, "commit", "image", "example/web:1")

	run := func(name, network, port string) (container string) {
		t.Helper()
		changes := strings.NewReplacer(`"web"`, `"`+name+`"`, "cni/weft", network, "8000", port)
		write("/run/job.hcl", changes.Replace(quoted(t, guide, "(?s)```hcl\n(.*?)```")))
		answers(t, client, "registration successful",
			"env", "CHECKPOINT_DISABLE=1", nomad, "job", "run", "-detach", "/run/job.hcl")
		answers(t, client, "^"+name+"$", httpGet(client.Addr().String()+":"+port)...)
		return docker(t, client, "ps", "--quiet", "--filter", "name=^"+name+"-")
	}
	web, api := run("web", "cni/weft", "8000"), run("api", "cni/api", "8001")
	run("db", "cni/db", "8002")
	answers(t, other, "^web$", httpGet(client.Addr().String()+":8000")...)
	answers(t, other, "^api$", httpGet(client.Addr().String()+":8001")...)

	fetch := func(container, url string) []string {
		return append([]string{"docker", "exec", container}, httpGet(url)...)
	}
	answers(t, client, "^api$", fetch(web, "api.weft.local:8080")...)
	answers(t, client, "^db$", fetch(api, "db.weft.local:5432")...)
	if out, _, err := client.Run(fetch(web, "db.weft.local:5432")...); err == nil {
		t.Errorf("web reaches db, which allows only api: %s", out)
	}
	if out, _, err := other.Run(httpGet(client.Addr().String() + ":8002")...); err == nil {
		t.Errorf("a mapped port bypasses the rules of db: %s", out)
	}
}
