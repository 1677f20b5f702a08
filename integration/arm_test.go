package integration

import (
	"debug/elf"
	"path/filepath"
	"strings"
	"testing"

	"weft/dev/kernellab"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestARM runs the binaries of the ARM packages on Debian's ARM kernels, under emulation.
//
//weft:stage arm
func TestARM(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "make", "dpkg-deb", "qemu-system-arm", "qemu-system-aarch64", "qemu-arm")

	dist := t.TempDir()
	if out, err := command("..", "make", "packages", "PKGARCH=arm64 arm", "DIST="+dist); err != nil {
		t.Fatalf("make packages: %v\n%s", err, out)
	}
	for _, ending := range []string{".aarch64.rpm", ".armv7hl.rpm", "-linux-arm64.tar.gz", "-linux-arm.tar.gz"} {
		onlyFile(t, dist+"/weft-*"+ending)
	}

	binaryOf := func(t *testing.T, arch string) string {
		dir := t.TempDir()
		if out, err := command(".", "dpkg-deb", "--extract", onlyFile(t, dist+"/weft_*_"+arch+".deb"), dir); err != nil {
			t.Fatalf("unpack the package: %v\n%s", err, out)
		}
		return dir + "/usr/bin/weft"
	}

	for _, arch := range []string{"arm64", "armhf"} {
		t.Run(arch, func(t *testing.T) {
			t.Parallel()
			kernel := kernellab.SuiteKernel("trixie-" + arch)
			netlab.Require(t, kernel)
			err := kernellab.Run(t.Context(), kernellab.Guest{
				Arch:   arch,
				Kernel: kernel,
				Files:  map[string]string{"/usr/local/bin/weft": binaryOf(t, arch)},
				Script: section(t, "integration/testdata/arm/mesh.sh", ""),
				Output: t.Output(),
			})
			if err != nil {
				t.Error(err)
			}
		})
	}

	// QEMU's generic board has no ARMv6 CPU, so only the program is emulated.
	// The ARM1176 is the first Raspberry Pi's CPU.
	t.Run("ARMv6", func(t *testing.T) {
		out, err := command(".", "qemu-arm", "-cpu", "arm1176", binaryOf(t, "armhf"), "version")
		if err != nil || !strings.HasPrefix(string(out), "weft "+thisRelease(t)) {
			t.Errorf("weft version: %v\n%s", err, out)
		}
	})
}

// TestARMImages checks, on each Docker release, that the label of an image from `make image` matches its binaries,
// and that it has their licences.
//
//weft:stage arm
func TestARMImages(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "make", "go", "current-docker", "containerd")
	source, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}

	// A first build can take longer than a command on a lab host may, so fill the build cache here.
	machines := map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64, "arm": elf.EM_ARM}
	for arch := range machines {
		out, err := command(source, "env", "GOARCH="+arch, "GOARM=6", "go", "build", "-trimpath",
			"-gcflags=all=-dwarf=false", "./cmd/weft", "./cmd/weft-kube")
		if err != nil {
			t.Fatalf("build for %s: %v\n%s", arch, err, out)
		}
	}

	for _, suite := range []string{"bookworm", "trixie", "forky", "current"} {
		t.Run(suite, func(t *testing.T) {
			options := netlab.HostOptions{Docker: true}
			if suite != "current" {
				needDebianDocker(t, suite)
				options.DockerSuite = suite
			}
			h := newHosts(t, newLab(t), options, "host1")[0]

			for arch, machine := range machines {
				image := "weft:" + arch
				if out, stderr, err := h.Run("make", "-C", source, "image", "GOARCH="+arch, "IMAGE="+image); err != nil {
					t.Fatalf("make image GOARCH=%s: %v\n%s%s", arch, err, out, stderr)
				}
				if label := docker(t, h, "image", "inspect", "-f", "{{.Os}}/{{.Architecture}}", image); label != "linux/"+arch {
					t.Errorf("%s is labelled %s", image, label)
				}

				const versionLabel = `{{index .Config.Labels "org.opencontainers.image.version"}}`
				if version := docker(t, h, "image", "inspect", "-f", versionLabel, image); version != thisRelease(t) {
					t.Errorf("%s has the version %q", image, version)
				}

				docker(t, h, "create", "--name", arch, image)
				licences := t.TempDir() + "/licences"
				docker(t, h, "cp", arch+":/THIRD-PARTY-LICENSES", licences)
				for _, program := range []string{"/weft", "/weft-kube"} {
					file := t.TempDir() + program
					docker(t, h, "cp", arch+":"+program, file)
					if got := machineOf(t, file); got != machine {
						t.Errorf("%s in %s is for %v", program, image, got)
					}
					checkLicences(t, licences, file)
				}
			}
		})
	}
}

// machineOf returns the architecture of an executable.
func machineOf(t *testing.T, path string) elf.Machine {
	t.Helper()
	file, err := elf.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	return file.Machine
}
