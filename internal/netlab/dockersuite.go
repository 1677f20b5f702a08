package netlab

import (
	"cmp"
	"os"
	"path/filepath"
)

// DebianDockerDir has the Docker daemon, client, Compose, containerd and runc of this machine's release of Debian,
// which scripts/deps.sh unpacks. Without it, hosts use the programs on the PATH.
const DebianDockerDir = "/var/cache/weft-test/debian-docker/bin"

// suitesDir has a directory with the Docker daemon of each of Debian's suites.
const suitesDir = "/var/cache/weft-test/docker" // see scripts/docker-releases.sh

// DebianDockerd returns the path of the Docker daemon of a Debian suite, such as trixie. It may not exist.
func DebianDockerd(suite string) string { return filepath.Join(suitesDir, suite, "dockerd") }

// chooseEngine completes the options that select a host's Docker, and returns the directories in which the host finds
// its programs first.
func (o *HostOptions) chooseEngine() (tools []string) {
	switch requested := os.Getenv("WEFT_DOCKER"); {
	case requested == "debian":
		o.OldDocker = true
	case !o.OldDocker:
		o.DockerSuite = cmp.Or(o.DockerSuite, requested)
	}
	o.OldDocker = o.OldDocker || o.DockerSuite != "" || !hasCurrentEngine()

	switch {
	case o.DockerSuite != "":
		return []string{filepath.Dir(DebianDockerd(o.DockerSuite)), DebianDockerDir}
	case o.OldDocker:
		return []string{DebianDockerDir}
	}
	return []string{engineDir, DebianDockerDir}
}
