package router

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"weft/api"
	"weft/api/doctor"
	"weft/dns"
	"weft/host"
	"weft/internal/advice"
	"weft/internal/hint"
	"weft/router/diagnostics"
	"weft/router/membership"
)

// Stopped diagnoses why no router is responding, and what would prevent one with these options from starting. It
// requires root.
func Stopped(opts Options) (doctor.Stopped, error) {
	diagnosis := doctor.Stopped{Host: opts.Nickname, Disk: diagnostics.DiskOf(opts.StateDir)}
	if diagnosis.Host == "" {
		name, err := os.Hostname()
		if err != nil {
			return diagnosis, fmt.Errorf("read hostname: %w", err)
		}
		diagnosis.Host = name
	}

	// The token file shows that this host is in a mesh, the recovery file that it knows other members, and the lock
	// file how its last router has ended.
	_, err := os.Stat(filepath.Join(opts.StateDir, membership.TokenFile))
	diagnosis.Launched = err == nil
	_, err = os.Stat(filepath.Join(opts.StateDir, membership.RecoveryFile))
	diagnosis.KnowsMembers = err == nil
	if diagnosis.Process, diagnosis.Crashed, err = inspectRunLock(opts.RunDir); err != nil {
		return diagnosis, err
	}
	// A router that is still running holds the ports itself.
	if diagnosis.Process > 0 {
		return diagnosis, nil
	}

	// Try what a start would need: the kernel's features, the device and the ports.
	h := host.New(opts.Log)
	if err := h.CheckKernel(); errors.Is(err, errors.ErrUnsupported) {
		diagnosis.Kernel, diagnosis.KernelHint = err.Error(), strings.Join(hint.All(err), "; ")
	} else if err != nil {
		diagnosis.KernelUnchecked = err.Error()
	}

	// If the last router's device still exists, it holds the UDP port.
	if _, err := net.InterfaceByName(wireGuardName); err != nil {
		diagnosis.Taken = findPortHolder("port", "udp", ":"+strconv.Itoa(opts.Port))
		diagnosis.Device = deviceProblem(h)
	}
	diagnosis.Taken = slices.Concat(diagnosis.Taken,
		findPortHolder("port", "tcp", net.JoinHostPort(opts.Host, strconv.Itoa(opts.Port))),
		findPortHolder("http-addr", "tcp", opts.HTTPAddr),
		findPortHolder("metrics-addr", "tcp", opts.MetricsAddr))
	return diagnosis, nil
}

// inspectRunLock inspects the run directory's lock. It returns the PID that holds it, or whether the last router
// crashed.
func inspectRunLock(runDir string) (pid int, crashed bool, err error) {
	f, err := os.Open(filepath.Join(runDir, "weft.lock"))
	if errors.Is(err, os.ErrNotExist) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	defer f.Close()

	text := make([]byte, 16)
	n, _ := f.ReadAt(text, 0)
	// If the lock is free, no router runs, and a PID in the file is left from a crash.
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err == nil {
		return 0, n > 0, nil
	}
	pid, err = strconv.Atoi(strings.TrimSpace(string(text[:n])))
	return pid, false, err
}

// findPortHolder tries to listen on addr. If the port is in use, it returns one element that names the process, and the
// launch flag that selects another port.
func findPortHolder(flag, network, addr string) []doctor.Taken {
	if addr == "" {
		return nil
	}

	var err error
	if network == "udp" {
		var c net.PacketConn
		if c, err = net.ListenPacket(network, addr); err == nil {
			c.Close()
		}
	} else {
		var l net.Listener
		if l, err = net.Listen(network, addr); err == nil {
			l.Close()
		}
	}
	if !errors.Is(err, unix.EADDRINUSE) {
		return nil
	}

	// Listen has accepted the syntax of addr. A host name leaves the address invalid.
	host, number, _ := net.SplitHostPort(addr)
	port, _ := strconv.ParseUint(number, 10, 16)
	ip := netip.IPv4Unspecified()
	if host != "" {
		ip, _ = netip.ParseAddr(host)
	}
	return []doctor.Taken{{
		Flag:   flag,
		At:     strings.ToUpper(network) + " port " + number,
		Holder: dns.PortOwner(network, netip.AddrPortFrom(ip, uint16(port))),
	}}
}

// CheckDatapath returns an error if this host cannot create the kind of tunnel device that Options.Datapath demands.
// It does not disturb a running device.
func CheckDatapath(opts Options) error {
	opts, h, err := prepareOffline(opts)
	if err != nil {
		return err
	}
	defer h.Close()

	// auto demands nothing, and the remaining value, userspace, needs a TUN device.
	switch opts.Datapath {
	case "", "auto":
		return nil
	case "kernel":
		err := probeWireGuard(h)
		if errors.Is(err, errors.ErrUnsupported) {
			return api.BadRequest("load it with 'modprobe wireguard', or keep the present --datapath",
				"this kernel has no WireGuard")
		}
		return err
	}

	if err := probeTUN(); err != nil {
		return api.BadRequest("keep the present --datapath, or load TUN with 'modprobe tun'"+advice.TUNInContainer,
			"userspace WireGuard needs TUN: %v", err)
	}
	return nil
}

// deviceProblem tests for kernel WireGuard or, failing that, TUN.
func deviceProblem(h *host.Host) string {
	switch err := probeWireGuard(h); {
	case err == nil:
		return ""
	case !errors.Is(err, errors.ErrUnsupported):
		return err.Error()
	}

	// A container may lack the device although the kernel has the driver.
	if err := probeTUN(); err != nil {
		return "this kernel has no WireGuard, and the TUN device is unavailable: " + err.Error()
	}
	return ""
}

// probeWireGuard creates and deletes a kernel WireGuard device.
func probeWireGuard(h *host.Host) error {
	const name = "weft-doctor"
	if err := h.AddWireGuard(name); err != nil {
		return err
	}
	return h.DeleteLink(name)
}

func probeTUN() error {
	f, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return f.Close()
}
