package integration

import (
	"bytes"
	"debug/buildinfo"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// checkLicences checks that a file has a licence for each module that is linked into a program.
func checkLicences(t *testing.T, file, program string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	info, err := buildinfo.ReadFile(program)
	if err != nil || len(info.Deps) == 0 {
		t.Fatalf("find the modules of %s: %v", program, err)
	}

	for _, module := range info.Deps {
		if !bytes.Contains(text, []byte("======== "+module.Path+"@"+module.Version+": ")) {
			t.Errorf("%s lacks the licence of %s", file, module.Path)
		}
	}
	if !bytes.Contains(text, []byte("Mozilla Public License")) {
		t.Errorf("%s lacks the text of memberlist's licence", file)
	}
}

// TestReproduciblePackages builds the packages with make, and then without it: in another directory, on a host of
// another name, in another time zone, and from a checkout that only its owner can read. Only the first build asks Go to
// record Git's state, which an archive of the source would lack.
//
//weft:stage quick-start
func TestReproduciblePackages(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "git", "go", "make", "unshare")
	packaged(t, ".deb") // installs nfpm, which the copies then share
	first, second := copyOfCheckout(t, "022"), copyOfCheckout(t, "077")

	runScript(t, first, "GOFLAGS=-buildvcs=true make packages COMMIT=test PKGARCH="+runtime.GOARCH)
	runScript(t, second, `umask 077; unset CGO_ENABLED; export GOFLAGS=-buildvcs=false TZ=Asia/Tokyo
		unshare --uts sh -ec 'hostname other; scripts/package.sh "deb rpm tar" test `+runtime.GOARCH+`'`)

	want, got := runScript(t, first, "cat dist/SHA256SUMS"), runScript(t, second, "cat dist/SHA256SUMS")
	if got != want || strings.Count(want, "\n") != 3 {
		t.Errorf("want the same three packages, but the first build has\n%sand the second\n%s", want, got)
	}
}

// TestVendoredLicences checks that a vendored build without a module cache or a network gets the same licences, and
// that a module without a licence stops the build.
//
//weft:stage quick-start
func TestVendoredLicences(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "git", "go")
	source := copyOfCheckout(t, "022")
	const licences = "scripts/licences.sh ./cmd/weft ./cmd/weft-kube"
	want := runScript(t, source, licences+" 2>/dev/null")

	runScript(t, source, "go mod vendor")
	offline := "GOPROXY=off GOMODCACHE=" + t.TempDir() + " " + licences
	if got := runScript(t, source, offline); got != want {
		t.Errorf("the vendored licences have %d bytes, want the same %d", len(got), len(want))
	}

	const module = "github.com/hashicorp/memberlist"
	out, err := command(source, "sh", "-c", "rm vendor/"+module+"/LICENSE && "+offline)
	if err == nil || !strings.Contains(string(out), "no licence of "+module) {
		t.Errorf("want an error about %s, got %v:\n%.500s", module, err, out)
	}
}

// TestLintian checks that Debian's checker finds no error in the package, except that the maintainer's address is a
// placeholder.
//
//weft:stage quick-start
func TestLintian(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "lintian")
	deb, err := filepath.Abs(packaged(t, ".deb"))
	if err != nil {
		t.Fatal(err)
	}

	out := runScript(t, t.TempDir(), "lintian --allow-root --fail-on none --tag-display-limit 0 "+deb)
	for _, line := range regexp.MustCompile(`(?m)^E: .*`).FindAllString(out, -1) {
		if !strings.Contains(line, "weft@localhost") {
			t.Error(line)
		}
	}
}

// copyOfCheckout returns a clone of the repository with its uncommitted changes, which is created under a umask.
func copyOfCheckout(t *testing.T, umask string) string {
	t.Helper()
	dir := t.TempDir()
	runScript(t, "..", "umask "+umask+"; copy="+dir+`
		git clone --quiet --shared . "$copy"
		git ls-files -z --cached --others --exclude-standard | tar -c --ignore-failed-read --null -T - |
			tar -x --touch --no-same-permissions -C "$copy"
		mkdir "$copy/bin"
		find bin -maxdepth 1 -name 'nfpm-*' -exec cp -r {} "$copy/bin/" \;`)
	return dir
}

// runScript runs a Bash script that must succeed in a directory of this machine, and returns its output.
func runScript(t *testing.T, dir, script string) string {
	t.Helper()
	out, err := command(dir, "bash", "-euo", "pipefail", "-c", script)
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}
