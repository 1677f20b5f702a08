// Package kernellab runs commands on Debian's Linux kernel, with all its modules, in a single-CPU VM without disk or
// network. Tests use it for kernel WireGuard and for systemd.
//
// The guest's clock counts instructions, and skips to the next timer when the guest is idle. So load on the host slows
// a guest without changing its behavior, and a sleep in the guest takes no real time.
//
// The guest's file system is in memory, and holds the files that the caller lists. A script may boot an init system in
// its own namespaces, more than once if necessary.
package kernellab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// kernelDir is where scripts/deps.sh unpacks Debian's kernel package.
const kernelDir = "/var/cache/weft-test/kernel"

// Image is a glob pattern for the kernel image, whose name ends with the version.
const Image = kernelDir + imageFile

const imageFile = "/boot/vmlinuz-*"

// SuiteKernel returns the directory into which scripts/kernels.sh unpacks the kernel of a Debian suite, such as trixie,
// or trixie-arm64 for another architecture. It has only the modules for networking.
func SuiteKernel(suite string) string { return "/var/cache/weft-test/kernels/" + suite }

// Instruction is how far each instruction advances a guest's clock.
const Instruction = time.Nanosecond << icountShift

const icountShift = 1

// marker is on the command line of a guest's kernel.
const marker = "weft.kernellab"

// Inside reports whether this process runs in a guest, whose clock it may set.
func Inside() bool {
	line, err := os.ReadFile("/proc/cmdline")
	return err == nil && strings.Contains(string(line), marker)
}

// Guest describes a VM and the script that it runs.
type Guest struct {
	Programs []string          // copied to /usr/local/bin with their libraries; busybox provides other commands
	Files    map[string]string // maps guest paths to host files or directories, which are copied recursively
	Script   string            // run by sh as root
	MiB      int               // memory, including the files; zero means 1,536
	Output   io.Writer         // receives the console output, including the kernel's

	// Kernel is a result of SuiteKernel. If it is empty, the guest boots Image.
	Kernel string
	// Arch is Debian's name for the architecture of Kernel: amd64, which is the default, arm64 or armhf. An ARM guest
	// cannot run Programs or be a ContainerHost, because both copy this machine's binaries.
	Arch string
	// CPU is a value for QEMU's -cpu. If it is empty, the guest gets a CPU that is fast to emulate.
	CPU string
	// LibrariesOf lists programs in Files whose shared libraries the guest needs too.
	LibrariesOf []string
	// ContainerHost runs Script on a system that can run Docker: see containerHostScript.
	ContainerHost bool
}

func (g Guest) kernelDir() string { return cmp.Or(g.Kernel, kernelDir) }

func (g Guest) arch() string { return cmp.Or(g.Arch, "amd64") }

// initScript is the guest's init process. It writes the exit status to a second serial port, where kernel messages
// cannot interleave with it. The kernel's command line sets STATUS_PORT.
const initScript = `#!/bin/busybox sh
/bin/busybox mkdir -p /bin /sbin /usr/bin /usr/sbin /etc /proc /sys /dev /run /tmp /root /var/lib
/bin/busybox --install -s
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /tmp
ln -s /run /var/run
ip link set lo up
cd /root
sh /script
echo $? >/dev/$STATUS_PORT
poweroff -f
`

// containerHostScript adds what Docker and other daemons expect of a distribution (cgroup v2,
// pseudo-terminals, users), then runs the guest's script. runc cannot pivot_root out of an
// initramfs, so the script's root is a bind mount of it.
const containerHostScript = `set -e
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p /dev/pts /dev/shm /newroot
mount -t devpts devpts /dev/pts
ln -s /proc/self/fd /dev/fd
printf '%s\n' root:x:0:0::/root:/bin/sh tcpdump:x:99:99::/:/bin/false nobody:x:65534:65534::/:/bin/false >/etc/passwd
printf '%s\n' root:x:0: tcpdump:x:99: nogroup:x:65534: >/etc/group
echo 127.0.0.1 localhost >/etc/hosts
: >/etc/resolv.conf
mount --rbind / /newroot
cd /newroot
mount --move . /
exec chroot . /bin/sh /host-script
`

// Run boots a guest and waits for it to power off. It returns an error if the script fails, or if the guest stops
// before the script exits.
func Run(ctx context.Context, guest Guest) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("run guest: %w", err)
		}
	}()

	vm, known := machines[guest.arch()]
	if !known {
		return fmt.Errorf("unknown architecture %q", guest.Arch)
	}
	kernels, err := filepath.Glob(guest.kernelDir() + imageFile)
	if err == nil && len(kernels) == 0 {
		err = fmt.Errorf("no kernel in %s: run make deps-test-long", guest.kernelDir())
	}
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "weft-kernellab-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	initrd, status := filepath.Join(dir, "initrd"), filepath.Join(dir, "status")
	if err := guest.pack(initrd); err != nil {
		return err
	}

	if guest.MiB == 0 {
		guest.MiB = 1536
	}
	cmd := exec.CommandContext(ctx, vm.emulator, slices.Concat(vm.hardware, []string{
		"-cpu", cmp.Or(guest.CPU, vm.cpu),
		"-accel", "tcg,thread=single", "-icount", fmt.Sprintf("shift=%d,sleep=off", icountShift), "-rtc", "clock=vm",
		"-smp", "1", "-m", fmt.Sprint(guest.MiB), "-nodefaults", "-no-reboot", "-display", "none",
		"-chardev", "stdio,id=console", "-chardev", "file,id=status,path=" + status,
		"-kernel", kernels[0], "-initrd", initrd, "-append", vm.ports + " quiet panic=-1 mitigations=off " + marker,
	})...)
	cmd.Stdout, cmd.Stderr = guest.Output, guest.Output
	cmd.WaitDelay = 5 * time.Second

	// The kernel sends Pdeathsig when the thread that started QEMU exits. That kills QEMU even if a test timeout
	// terminates this process without cleanup.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}

	written, err := os.ReadFile(status)
	switch text := strings.TrimSpace(string(written)); {
	case err != nil:
		return err
	case text == "":
		return errors.New("the guest stopped before its script exited")
	case text != "0":
		return fmt.Errorf("the script exited with status %s", text)
	}
	return nil
}
