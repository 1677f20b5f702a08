// Package kernellab runs commands on a Linux kernel that the machine does not
// have: Debian's, with all its modules, in a virtual machine of one processor
// without disk or network. Tests use it for the kernel's WireGuard and for systemd.
//
// The guest's clock counts instructions, and jumps to the next timer when
// nothing runs. So a busy machine makes a guest take longer and changes nothing
// that happens in it, and what waits there costs no time here.
//
// The guest's files are what the caller names, in memory. A script may boot an init
// system in namespaces of its own, several times if need be.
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
	"strings"
	"syscall"
	"time"
)

// kernelDir is where scripts/deps.sh unpacks Debian's kernel package.
const kernelDir = "/var/cache/weft-test/kernel"

// Image is the kernel's file, as a pattern: its name ends with the version.
const Image = kernelDir + imageFile

const imageFile = "/boot/vmlinuz-*"

// SuiteKernel returns the directory into which scripts/kernels.sh unpacks the kernel of a Debian suite, such as trixie.
// It has only the modules for networking.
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

// Guest is a virtual machine and what it is to do.
type Guest struct {
	Programs []string          // copied to /usr/local/bin with their libraries; busybox has the rest
	Files    map[string]string // by path in the guest: a file of this machine, or a directory with all that is in it
	Script   string            // for sh, as root; its exit status is the guest's
	MiB      int               // memory, the files included; zero: 1,536
	Output   io.Writer         // what the guest prints, its kernel too

	// Kernel is a result of SuiteKernel; empty: the kernel of Image.
	Kernel string
	// LibrariesOf lists programs in Files whose shared libraries the guest needs too.
	LibrariesOf []string
	// ContainerHost runs Script on a system that can run Docker: see containerHostScript.
	ContainerHost bool
}

func (g Guest) kernelDir() string { return cmp.Or(g.Kernel, kernelDir) }

// initScript is the guest's first process. The exit status leaves by the second
// serial port, where no message of the kernel's gets between.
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
echo $? >/dev/ttyS1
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

// Run boots a guest and waits for its end. An exit status of the script other
// than zero is an error; so is a guest that ended without one.
func Run(ctx context.Context, g Guest) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("run guest: %w", err)
		}
	}()
	kernels, err := filepath.Glob(g.kernelDir() + imageFile)
	if err == nil && len(kernels) == 0 {
		err = fmt.Errorf("no kernel in %s: make deps-test-system or deps-bench-kernel gets it", g.kernelDir())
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
	if err := g.pack(initrd); err != nil {
		return err
	}
	if g.MiB == 0 {
		g.MiB = 1536
	}
	cmd := exec.CommandContext(ctx, "qemu-system-x86_64",
		"-accel", "tcg,thread=single", "-icount", fmt.Sprintf("shift=%d,sleep=off", icountShift), "-rtc", "clock=vm",
		"-cpu", "Nehalem", // wider vectors than its are slow to emulate
		"-smp", "1", "-m", fmt.Sprint(g.MiB), "-nodefaults", "-no-reboot", "-display", "none",
		"-serial", "stdio", "-serial", "file:"+status,
		"-kernel", kernels[0], "-initrd", initrd, "-append", "console=ttyS0 quiet panic=-1 mitigations=off "+marker)
	cmd.Stdout, cmd.Stderr = g.Output, g.Output
	cmd.WaitDelay = 5 * time.Second
	// The signal comes when the thread ends that has started the process: also when a
	// test that took too long ends this one without a word.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	said, err := os.ReadFile(status)
	switch text := strings.TrimSpace(string(said)); {
	case err != nil:
		return err
	case text == "":
		return errors.New("it ended before its script did")
	case text != "0":
		return fmt.Errorf("its script ended with exit status %s", text)
	}
	return nil
}
