package repocheck

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// fakeApt plans to upgrade the package in $UPGRADE. Like Debian's packages, its installation starts a service unless
// the policy forbids that, and enables the service in both init systems.
const fakeApt = `#!/bin/sh
cd "$DPKG_ROOT"
case "$*" in
*--simulate*) echo "Inst $UPGRADE [1.0] (1.1 Debian:12/stable [amd64])" ;;
*install*)
	! usr/sbin/policy-rc.d || touch started
	ln -s /lib/systemd/system/nginx.service etc/systemd/system/multi-user.target.wants/
	ln -s ../init.d/nginx etc/rc2.d/S01nginx
	touch installed
	exit $STATUS
	;;
esac
`

func TestSetupLeavesServicesAlone(t *testing.T) {
	const untouched = "./etc/systemd/system/multi-user.target.wants/bind9.service"
	for _, c := range []struct{ name, upgrade, status, wantFiles, wantError string }{
		{"new service", "libssl3", "0", untouched + " ./installed", ""},
		{"failed installation", "libssl3", "100", untouched + " ./installed", "exit status 100"},
		{"enabled service needs an upgrade", "bind9", "0", untouched, "would upgrade bind9"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root, programs := t.TempDir(), t.TempDir()
			sh := func(script string) (string, error) {
				cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
				cmd.Env = append(os.Environ(),
					"PATH="+programs+":"+os.Getenv("PATH"), "DPKG_ROOT="+root, "UPGRADE="+c.upgrade, "STATUS="+c.status)
				out, err := cmd.CombinedOutput()
				return strings.TrimSpace(string(out)), err
			}

			fakes := map[string]string{"apt-get": fakeApt, "dpkg-query": "#!/bin/sh\necho /lib/systemd/system/$2.service\n"}
			for name, script := range fakes {
				if err := os.WriteFile(filepath.Join(programs, name), []byte(script), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			if out, err := sh(`cd "$DPKG_ROOT"
				mkdir -p usr/sbin etc/rc2.d etc/systemd/system/multi-user.target.wants
				ln -s /lib/systemd/system/bind9.service ` + untouched); err != nil {
				t.Fatalf("%v: %s", err, out)
			}

			out, err := sh("../../scripts/apt-install.sh nginx")
			if err != nil {
				out += err.Error()
			}
			if (err == nil) != (c.wantError == "") || !strings.Contains(out, c.wantError) {
				t.Errorf("the installation ended with %q, want %q", out, c.wantError)
			}
			if files, _ := sh(`cd "$DPKG_ROOT"; find . ! -type d | sort | xargs`); files != c.wantFiles {
				t.Errorf("the machine has %q, want %q", files, c.wantFiles)
			}
		})
	}
}
