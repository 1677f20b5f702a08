package netlab

import (
	"cmp"
	"os"
	"path/filepath"
)

// suitesDir has a directory with the Docker daemon of each of Debian's suites.
const suitesDir = "/var/cache/weft-test/docker" // see scripts/docker-releases.sh

// DebianDockerd returns the path of the Docker daemon of a Debian suite, such as trixie. It may not exist.
func DebianDockerd(suite string) string { return filepath.Join(suitesDir, suite, "dockerd") }

// chooseEngine completes the options that select a host's Docker, and returns the directories in which the host finds
// its programs first.
func (o *HostOptions) chooseEngine() (tools []string) {
	if !o.OldDocker {
		o.DockerSuite = cmp.Or(o.DockerSuite, os.Getenv("WEFT_DOCKER"))
	}
	o.OldDocker = o.OldDocker || o.DockerSuite != "" || !hasCurrentEngine()
	switch {
	case o.DockerSuite != "":
		return []string{filepath.Dir(DebianDockerd(o.DockerSuite)), "/usr/sbin", "/usr/bin"}
	case o.OldDocker:
		return nil
	}
	return []string{engineDir}
}
