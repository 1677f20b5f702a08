package integration

import (
	"fmt"
	"path/filepath"
	"testing"

	"weft/internal/netlab"
)

// guideHost is a Docker host on which the commands of a guide run as they are written, in the project's directory.
type guideHost struct {
	*netlab.Host
	dir string
}

// guideHome has a guide's files. Each host has its own /var/lib.
const guideHome = "/var/lib/guide"

// guideHosts prepares hosts with a running Docker for a guide. They get the image busybox, the commands weft and
// `docker compose`, and a stand-in for ssh that enters the namespaces of the first host.
func guideHosts(t *testing.T, project string, hosts ...*netlab.Host) (hs []guideHost) {
	t.Helper()
	for _, host := range hosts {
		if err := host.ImportImage("busybox"); err != nil {
			t.Fatal(err)
		}
		h := guideHost{host, filepath.Join(guideHome, project)}
		sh(t, host, "mkdir -p "+h.dir)
		on(t, h, `mkdir ../bin ../cli-plugins
			ln -s "$(command -v docker-compose)" ../cli-plugins/
			ln -s '`+weft+`' ../bin/weft`)
		h.save(t, "../bin/ssh", sshTo(hosts[0]))
		hs = append(hs, h)
	}
	return hs
}

// sshTo returns a script that stands in for ssh, and reaches only one host.
func sshTo(h *netlab.Host) string {
	return fmt.Sprintf("#!/bin/sh -e\n[ $1 = %s ]\nshift\nexec %s sh -c \"$*\"\n", h.Name(), h.Enter())
}

// Run runs a command in the project's directory.
func (h guideHost) Run(args ...string) (stdout, stderr string, err error) {
	script := fmt.Sprintf(`cd %s; PATH=%s/bin:$PATH DOCKER_CONFIG=%[2]s no_proxy='*' exec "$@"`, h.dir, guideHome)
	return h.Host.Run(append([]string{"sh", "-ec", script, "sh"}, args...)...)
}

// save writes a file, whose name is relative to the project's directory.
func (h guideHost) save(t *testing.T, name, text string) {
	t.Helper()
	if err := h.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}

// importPrograms creates an image, because no registry is reachable. It has busybox, and files of this machine with
// their libraries. files is a list of shell patterns, and script is the image's default command.
func (h guideHost) importPrograms(t *testing.T, image, files, script string) {
	t.Helper()
	on(t, h, "mkdir -p ../image/{bin,etc} && mkdir -m 1777 ../image/tmp")
	h.save(t, "../image/start", script)
	on(t, h, `cd ../image
		cp "$(command -v busybox)" bin/
		chroot . /bin/busybox --install -s /bin
		for file in `+files+`; do
			cp --parents -rLu $file $(ldd $file 2>/dev/null | awk '$(NF-1) ~ /^\// { print $(NF-1) }') .
			[[ $file != */bin/* ]] || ln -s $file bin/
		done
		tar -c . | docker import --change 'CMD ["sh", "-e", "/start"]' - `+image+`
		rm -r ../image`)
}

// powerOff kills everything on the host. It first cuts the link to a neighbor, so that the kernel resets no connection.
func (h guideHost) powerOff(t *testing.T, lab *netlab.Lab, neighbor *netlab.Host) {
	t.Helper()
	if err := lab.Cut(h.Host, neighbor); err != nil {
		t.Fatal(err)
	}
	killAndClear(t, h.Host)
	// KillDocker waits until the lab has seen Docker exit.
	if err := h.KillDocker(); err != nil {
		t.Fatal(err)
	}
}

// powerOn undoes powerOff, and starts weft and Docker in the order of a boot.
func (h guideHost) powerOn(t *testing.T, lab *netlab.Lab, neighbor *netlab.Host) {
	t.Helper()
	if err := lab.Heal(h.Host, neighbor); err != nil {
		t.Fatal(err)
	}
	on(t, h, "weft launch --resume")
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}
}
