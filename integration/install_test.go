package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/dev/kernellab"
	"weft/internal/netlab"
)

// packages runs `make packages` for this architecture, and returns the paths by file extension.
var packages = sync.OnceValues(func() (map[string]string, error) {
	out, err := command("..", "make", "packages", "PKGARCH="+runtime.GOARCH)
	if err != nil {
		return nil, fmt.Errorf("make packages: %w\n%s", err, out)
	}
	made := map[string]string{}
	for _, path := range regexp.MustCompile(`dist/\S+`).FindAllString(string(out), -1) {
		made[filepath.Ext(path)] = filepath.Join("..", path)
	}
	return made, nil
})

// packaged returns the path of the package with the given extension: .deb, .rpm or .gz.
func packaged(t *testing.T, ending string) string {
	t.Helper()
	made, err := packages()
	if err != nil || made[ending] == "" {
		t.Fatalf("there is no %s among %v: %v", ending, made, err)
	}
	return made[ending]
}

// TestPackages checks that every package contains all of weft's files, and that the unpacked archive runs.
func TestPackages(t *testing.T) {
	netlab.Require(t, "make", "dpkg-deb", "rpm")
	t.Parallel()
	dir := t.TempDir()
	for ending, list := range map[string][]string{".gz": {"tar", "-C", dir, "-xvf"}, ".deb": {"dpkg-deb", "--contents"}, ".rpm": {"rpm", "-qpl"}} {
		files, err := command(".", list[0], append(list[1:], packaged(t, ending))...)
		if err != nil {
			t.Fatalf("%v: %v\n%s", list, err, files)
		}
		for _, want := range []string{"bin/weft", "libexec/netavark/weft", "lib/systemd/system/weft.service", "share/man/man8/weft.8.gz", "share/bash-completion/completions/weft",
			"share/doc/weft/docs/operations.md", "share/doc/weft/examples/monitoring/alerts.yml"} { // error messages refer to the docs
			if !strings.Contains(string(files), want+"\n") {
				t.Errorf("%s lacks %s:\n%s", packaged(t, ending), want, files)
			}
		}
	}
	if out, err := command(dir, dir+"/bin/weft", "version"); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	unit, err := os.ReadFile(dir + "/lib/systemd/system/weft.service")
	if !strings.Contains(string(unit), "ExecStart=/usr/local/bin/weft ") {
		t.Errorf("the archive's unit has the wrong ExecStart: %v\n%s", err, unit)
	}
}

// TestPackageVersions checks that package managers sort the versions of successive builds in build order.
func TestPackageVersions(t *testing.T) {
	netlab.Require(t, "dpkg")
	t.Parallel()
	previous := ""
	for _, described := range []string{"357bb82", "v0.9.0", "v1.0.0-beta-2", "v1.0.0-rc1", "v1.0.0-rc1-5-g357bb82", "v1.0.0-rc2",
		"v1.0.0", "v1.0.0-5-g357bb82", "v1.0.0-12-g0a6ca9f-dirty", "v1.0.1-rc.1", "v1.0.1", "v1.0.1-dirty"} {
		out, err := command("..", "scripts/package-version.sh", described)
		if err != nil {
			t.Fatalf("%s: %v\n%s", described, err, out)
		}
		version := strings.TrimSpace(string(out))
		if _, err := command(".", "dpkg", "--compare-versions", previous, "lt", version); err != nil {
			t.Errorf("%s does not sort before %s", previous, version)
		}
		previous = version
	}
}

// TestUnitJustifiesItsPrivileges checks that the unit file justifies every exposure that `systemd-analyze security`
// reports.
func TestUnitJustifiesItsPrivileges(t *testing.T) {
	netlab.Require(t, "systemd-analyze")
	t.Parallel()
	const file = "../packaging/weft.service"
	unit, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	out, err := command(".", "systemd-analyze", "security", "--offline=true", "--no-pager", file)
	open := regexp.MustCompile(`(?m)^✗ (?:(?:CapabilityBoundingSet|RestrictAddressFamilies|SystemCallFilter)=~)?(\S+?)=?(?:/\S+)? `).FindAllStringSubmatch(string(out), -1)
	if err != nil || len(open) == 0 {
		t.Fatalf("%v\n%s", err, out)
	}
	reasons := strings.Join(regexp.MustCompile(`(?m)^#   .*`).FindAllString(string(unit), -1), " ")
	for _, item := range open {
		if !strings.Contains(reasons, " "+item[1]) {
			t.Errorf("the unit does not explain why %s is unrestricted", item[1])
		}
	}
}

// TestReadmeQuickStart runs the README's quick start on two Debian hosts with Docker. After three commands on each, a
// container fetches a page by name from the other host.
func TestReadmeQuickStart(t *testing.T) {
	netlab.Require(t, "root", "docker", "apt", "make")
	lab := newLab(t)
	deb := packaged(t, ".deb")
	file, err := os.ReadFile(deb)
	if err != nil {
		t.Fatal(err)
	}
	readme, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	const page = "the page of web"
	hosts := map[string]*netlab.Host{}
	for _, h := range newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1", "host2") {
		hosts[h.Name()] = h
		// Overlay mounts keep the installation private to this host. A fake ssh runs commands on the other host.
		setUp := `set -e
for dir in usr var/cache var/log; do
	mkdir -p /run/installed/$dir /run/installed-tmp/$dir
	mount -t overlay -o lowerdir=/$dir,upperdir=/run/installed/$dir,workdir=/run/installed-tmp/$dir overlay /$dir
done
mkdir /run/home`
		if out, stderr, err := h.Run("sh", "-c", setUp); err != nil {
			t.Fatalf("%v\n%s%s", err, out, stderr)
		}
		if err := h.WriteFile("/run/home/"+filepath.Base(deb), file, 0o644); err != nil {
			t.Fatal(err)
		}
		if err := h.ImportImage("busybox"); err != nil {
			t.Fatal(err)
		}
		for _, args := range [][]string{ // no registry is reachable
			{"run", "--name", "page", "busybox", "sh", "-c", "mkdir /www && echo " + page + " >/www/index.html"},
			{"commit", "--change", `CMD ["httpd", "-f", "-h", "/www"]`, "page", "nginx"},
		} {
			if out, err := h.Docker(args...); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		}
	}
	ssh := "#!/bin/sh\nshift\nexec " + hosts["host1"].Enter() + ` "$@"` + "\n"
	if err := hosts["host2"].WriteFile("/usr/local/bin/ssh", []byte(ssh), 0o755); err != nil {
		t.Fatal(err)
	}
	typed, out := map[string]int{}, ""
	for _, m := range regexp.MustCompile(`(?m)^(host\d)# (.*)$`).FindAllStringSubmatch(string(readme), -1) {
		host, line := m[1], m[2]
		var stderr string
		if out, stderr, err = hosts[host].Run("sh", "-c", "cd /run/home && "+line); err != nil {
			t.Fatalf("%s# %s: %v\n%s%s", host, line, err, out, stderr)
		}
		t.Logf("%s# %s\n%s%s", host, line, out, stderr)
		typed[host]++
	}
	// The last command fetches the page.
	if strings.TrimSpace(out) != page || typed["host1"] != 3 || typed["host2"] != 3 {
		t.Errorf("after %v commands the container got %q", typed, out)
	}
	// systemd is not running, as when a machine image is built, but the unit must be enabled anyway.
	if _, err := hosts["host1"].ReadFile("/etc/systemd/system/multi-user.target.wants/weft.service"); err != nil {
		t.Error(err)
	}
}

// TestImage runs weft's image as docs/install.md describes, and attaches another container through it.
func TestImage(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig")
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host")[0]
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	// As `make image` does, but with a placeholder for weft-kube, which TestKubernetes covers.
	for path, from := range map[string]string{
		"/run/image/bin/weft":      weft,
		"/run/image/bin/weft-kube": os.DevNull,
		"/run/image/Dockerfile":    "../Dockerfile",
	} {
		data, err := os.ReadFile(from)
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := h.Run("mkdir", "-p", filepath.Dir(path)); err != nil {
			t.Fatal(err)
		}
		if err := h.WriteFile(path, data, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := h.Docker("build", "--target", "binary", "-t", "weft:latest", "/run/image"); err != nil {
		t.Fatalf("docker build: %v\n%s", err, out)
	}
	install, err := os.ReadFile("../docs/install.md")
	if err != nil {
		t.Fatal(err)
	}
	run := regexp.MustCompile(`(?m)^docker run (.*\\\n)*.* weft:latest$`).FindString(string(install))
	if out, stderr, err := h.Run("sh", "-c", run); err != nil || run == "" {
		t.Fatalf("%s: %v\n%s%s", run, err, out, stderr)
	}
	c := &container{host: h, name: "web"}
	startContainer(t, h, c.name)
	eventually(t, 20*time.Second, "the router in the container attaches another", func() (err error) {
		c.addr, err = h.Docker("exec", "weft", "/weft", "attach", c.name)
		return err
	})
	resolves(t, h, 5*time.Second, c.fqdn(), c.addr)
	// The router sees namespaces that are created after it starts.
	if out, stderr, err := h.Run("sh", "-c", "ip netns add later && docker exec weft /weft attach netns:/run/netns/later"); err != nil {
		t.Errorf("attach a namespace: %v\n%s%s", err, out, stderr)
	}
	// It can load and attach the fast path.
	if out, err := h.Docker("exec", "weft", "/weft", "status"); !strings.Contains(out, "FastPath: active\n") &&
		!strings.Contains(out, "off by default") {
		t.Errorf("weft status: %v\n%s", err, out)
	}
	// The router logs to the container's log.
	if out, stderr, err := h.Run(weft, "logs", "--tail", "1000"); err != nil || !strings.Contains(out, "router made") {
		t.Errorf("weft logs: %v\n%s%s", err, out, stderr)
	}
	refusedCommand(t, h, []string{"docker", "exec", "weft", "/weft", "logs"}, "docker logs weft")
	// The router stays down after `weft stop`, even though the container's restart policy is "always".
	stop := "timeout 60 docker exec weft /weft stop && ! docker exec weft /weft status && ! ip link show weftwg && docker restart weft"
	if out, stderr, err := h.Run("sh", "-c", stop); err != nil {
		t.Errorf("%s: %v\n%s%s", stop, err, out, stderr)
	}
	eventually(t, 20*time.Second, "the router is back", func() error {
		_, err := h.Docker("exec", "weft", "/weft", "status")
		return err
	})
}

// TestMakeInstall installs into a directory, and checks that the installed unit starts the installed binary.
func TestMakeInstall(t *testing.T) {
	netlab.Require(t, "make")
	t.Parallel()
	dir := t.TempDir()
	if out, err := command("..", "make", "install", "DESTDIR="+dir, "PREFIX=/opt/weft"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	unit, err := os.ReadFile(dir + "/lib/systemd/system/weft.service")
	if err != nil {
		t.Fatal(err)
	}
	program := regexp.MustCompile(`ExecStart=(\S+) `).FindStringSubmatch(string(unit))
	if len(program) != 2 {
		t.Fatalf("the unit has no ExecStart:\n%s", unit)
	}
	if out, err := command(dir, dir+program[1], "version"); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	// After a `git pull`, `make install` must rebuild the binary instead of installing the old one.
	if out, err := command("..", "make", "--dry-run", "--what-if=./cmd/weft/main.go", "install"); err != nil || !strings.Contains(string(out), "go build") {
		t.Errorf("make install does not rebuild after a source change: %v\n%s", err, out)
	}
}

// TestSystemd installs the package in a VM, and runs weft under systemd through its first launch and a reboot.
func TestSystemd(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	netlab.Require(t, "qemu-system-x86_64", kernellab.Image, "busybox", "/lib/systemd/systemd", "make", "rpm")
	t.Parallel()
	err := kernellab.Run(t.Context(), kernellab.Guest{
		Programs: []string{"/lib/systemd/systemd", "systemctl", "dash", "dpkg", "dpkg-deb", "dpkg-split", "tar", "ldconfig", "rpm"},
		Files: map[string]string{"/bin/sh": "/bin/dash", "/lib/systemd": "/lib/systemd", "/trial": "testdata/systemd", "/weft.deb": packaged(t, ".deb"),
			"/weft.rpm": packaged(t, ".rpm"), "/weft.tar.gz": packaged(t, ".gz"), "/usr/lib/rpm": "/usr/lib/rpm"},
		Script: ". /trial/boot.sh\n",
		Output: t.Output(),
	})
	if err != nil {
		t.Fatal(err)
	}
}
