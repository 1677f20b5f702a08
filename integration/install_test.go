package integration

import (
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"weft/internal/netlab"
)

// TestPackages checks that `make packages` writes checksums, that every package contains all of weft's files, and that
// the unpacked archive runs.
func TestPackages(t *testing.T) {
	netlab.Require(t, "make", "dpkg-deb", "rpm")
	t.Parallel()
	dir, dist := t.TempDir(), t.TempDir()
	if out, err := command("..", "make", "packages", "PKGARCH="+runtime.GOARCH, "DIST="+dist); err != nil {
		t.Fatalf("make packages: %v\n%s", err, out)
	}
	if out, err := command(dist, "sha256sum", "--check", "SHA256SUMS"); err != nil || strings.Count(string(out), "\n") != 3 {
		t.Errorf("sha256sum --check, for three packages: %v\n%s", err, out)
	}
	for ending, list := range map[string][]string{".gz": {"tar", "-C", dir, "-xvf"}, ".deb": {"dpkg-deb", "--contents"}, ".rpm": {"rpm", "-qpl"}} {
		file := onlyFile(t, dist+"/*"+ending)
		files, err := command(".", list[0], append(list[1:], file)...)
		if err != nil {
			t.Fatalf("%v: %v\n%s", list, err, files)
		}
		for _, want := range []string{"bin/weft", "libexec/netavark/weft", "lib/systemd/system/weft.service", "share/man/man8/weft.8.gz", "share/bash-completion/completions/weft",
			"share/doc/weft/docs/operations.md", "share/doc/weft/examples/monitoring/alerts.yml"} { // error messages refer to the docs
			if !strings.Contains(string(files), want+"\n") {
				t.Errorf("%s lacks %s:\n%s", file, want, files)
			}
		}
	}
	if out, err := command(dir, dir+"/bin/weft", "version"); err != nil {
		t.Errorf("run the unpacked binary: %v\n%s", err, out)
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
	previous := "0~git20991231235959.709c80af" // the scheme up to 0.4.0
	for _, described := range []string{"v" + releases[len(releases)-1], "357bb82", "v0.99.0", "v1.0.0-beta-2", "v1.0.0-rc1",
		"v1.0.0-rc1-5-g357bb82", "v1.0.0-rc2", "v1.0.0", "v1.0.0-5-g357bb82", "v1.0.0-12-g0a6ca9f-dirty", "v1.0.1-rc.1", "v1.0.1", "v1.0.1-dirty"} {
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
		t.Fatalf("systemd-analyze security: %v; want a list of the open settings:\n%s", err, out)
	}
	reasons := strings.Join(regexp.MustCompile(`(?m)^#   .*`).FindAllString(string(unit), -1), " ")
	for _, item := range open {
		if !strings.Contains(reasons, " "+item[1]) {
			t.Errorf("the unit does not explain why %s is unrestricted", item[1])
		}
	}
}

// TestMakeInstall installs into a directory, and checks that the installed unit starts the installed binary.
func TestMakeInstall(t *testing.T) {
	netlab.Require(t, "make")
	t.Parallel()
	dir := t.TempDir()
	if out, err := command("..", "make", "install", "DESTDIR="+dir, "PREFIX=/opt/weft"); err != nil {
		t.Fatalf("make install: %v\n%s", err, out)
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
		t.Errorf("run the installed binary: %v\n%s", err, out)
	}
	// After a `git pull`, `make install` must rebuild the binary instead of installing the old one.
	if out, err := command("..", "make", "--dry-run", "--what-if=./cmd/weft/main.go", "install"); err != nil || !strings.Contains(string(out), "go build") {
		t.Errorf("make install does not rebuild after a source change: %v\n%s", err, out)
	}
}
