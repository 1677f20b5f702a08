package debianlab

import (
	"context"
	"fmt"
	"io"
	"path/filepath"

	"weft/internal/netlab"
	"weft/internal/shell"
)

// vm runs a host in QEMU, with software emulation, and its commands over SSH.
type vm struct{ *Host }

func (h *Host) disk() string { return filepath.Join(h.dir, "disk") }

func (v vm) start(console io.Writer) (*netlab.Cmd, error) {
	tap := fmt.Sprint("host", v.n)
	const plug = `ip link show "$0" || ip tuntap add "$0" mode tap; ip link set "$0" up master lan`
	if _, _, err := v.lan.Gateway.Run("sh", "-ec", plug, tap); err != nil {
		return nil, err
	}

	cmd := v.lan.Gateway.Command(context.Background(), "qemu-system-x86_64",
		"-accel", "tcg,tb-size=512", "-cpu", "Nehalem", // wider vectors are slow to emulate
		"-m", "2G", "-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci",
		"-drive", "format=raw,if=virtio,cache=unsafe,file="+v.disk(),
		"-netdev", "tap,id=lan,script=no,downscript=no,ifname="+tap,
		"-device", "virtio-net-pci,netdev=lan,romfile=,mac="+macOf(v.n),
		"-kernel", v.root+"/vmlinuz", "-initrd", v.root+"/initrd.img",
		"-append", "root=/dev/vda rw console=ttyS0 quiet panic=-1 net.ifnames=0 mitigations=off "+
			"systemd.default_timeout_start_sec=600")
	cmd.Stdout, cmd.Stderr = console, console
	return cmd, cmd.Start()
}

func (v vm) command(ctx context.Context, args []string) (*netlab.Cmd, func(), error) {
	ssh := []string{"-F", "none", "-i", filepath.Join(v.lan.dir, "id_ed25519")}
	for _, option := range []string{
		"BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=ERROR",
		"ControlMaster=auto", "ControlPersist=yes", "ControlPath=/run/ssh-%h", // a login takes seconds
		"ConnectTimeout=60", "ServerAliveInterval=30",
	} {
		ssh = append(ssh, "-o", option)
	}

	ssh = append(ssh, "root@"+v.Addr().String())
	for _, arg := range args {
		ssh = append(ssh, shell.Quote(arg))
	}
	return v.lan.Gateway.Command(ctx, "ssh", ssh...), func() {}, nil
}
