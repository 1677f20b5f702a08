package router

import (
	"cmp"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"weft/api/report"
	"weft/peer/wireguard"
)

// describeTunnelProcess describes the process of userspace WireGuard, if there is one. A router adopts whichever
// process it finds, so that may be of another release, or run another implementation than the options ask for.
func (o Options) describeTunnelProcess() (out report.TunnelProcess) {
	pid, version := wireguard.FindProcess(o.RunDir)
	dir := fmt.Sprint("/proc/", pid)
	var owner unix.Stat_t
	// This also fails for PID 0, which stands for no process.
	if unix.Stat(dir, &owner) != nil {
		return out
	}
	out.Version, out.User = version, owner.Uid

	// The process exits with its interface, and the router starts another. A PID could be typed on the wrong host.
	const replace = "replace it, which interrupts this host's tunnels for about a second: ip link delete weftwg"
	// The datapath is the last argument: see wireguard.Options.Executable.
	arguments, _ := os.ReadFile(dir + "/cmdline")
	switch {
	case version != o.Version:
		out.Message, out.Hint = "still runs weft "+cmp.Or(version, "0.15.0 or earlier"), replace
	case o.Datapath == "wireguard-go" && !strings.HasSuffix(string(arguments), "wireguard-go\x00"):
		out.Message, out.Hint = "still runs weft's own WireGuard instead of wireguard-go", replace
	case out.User == 0:
		out.Message, out.Hint = "runs as root", "see "+o.RunDir+"/device.log for the reason, and SECURITY.md#processes"
	default:
		return out
	}
	out.Message = fmt.Sprintf("process %d %s", pid, out.Message)
	return out
}
