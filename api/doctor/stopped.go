package doctor

import (
	"cmp"
	"fmt"

	"weft/internal/advice"
)

// Stopped describes a host whose router is not responding.
type Stopped struct {
	Host     string
	Process  int    // PID of an unresponsive router; 0: none is running
	Crashed  bool   // the last router did not exit cleanly
	Launched bool   // this host is in a mesh
	Unit     bool   // a systemd unit manages the router
	Said     string // the error with which the last router exited; empty: none
	Advised  string // the hint that came with that error
	Taken    []Taken
	Kernel   string // why the kernel is unsupported; empty: it is supported
	Device   string // why no WireGuard device can be created; empty: one can
	Disk     Disk

	KnowsMembers bool // the state directory lists other hosts, even if the token file is gone

	KernelHint      string // what to do about Kernel
	KernelUnchecked string // why the kernel check could not run; that is not a problem
}

// Taken is a port that the router needs but another program is using.
type Taken struct {
	Flag   string // the launch flag that selects another port
	At     string // "TCP port 6783"
	Holder string // the program that uses it; empty: unknown
}

// ExamineStopped reports why the router is not responding, followed by anything that would prevent a new one from
// starting.
func ExamineStopped(s Stopped) []Result {
	out := []Result{s.explainRouter()}
	// Taken lists the ports that the router needs, but that another program uses.
	for _, t := range s.Taken {
		holder := cmp.Or(t.Holder, "another program")

		// A member keeps its settings, so it changes the port with `weft set`.
		try := "stop that program, or launch with a different --" + t.Flag
		if s.Launched {
			try = "stop that program, or choose another: weft set --" + t.Flag + "=VALUE"
		}
		out = append(out, Bad("port", fmt.Sprintf("%s is in use by %s", t.At, holder), try))
	}

	// Kernel and Device are empty unless they describe a problem.
	if s.Kernel != "" {
		try := cmp.Or(s.KernelHint, "weft requires Linux 5.6 or later with nftables")
		out = append(out, Bad("kernel", s.Kernel, try))
	}
	if s.KernelUnchecked != "" {
		out = append(out, Good("kernel", "warning: "+s.KernelUnchecked))
	}
	if s.Device != "" {
		out = append(out,
			Bad("tunnel", "cannot create a WireGuard device: "+s.Device,
				"modprobe wireguard, or modprobe tun"+advice.TUNInContainer))
	}

	return At(s.Host, append(out, s.Disk.check()))
}

// explainRouter says why no router responds, and how to start one.
func (s Stopped) explainRouter() Result {
	launch := "weft start"
	if s.Unit {
		launch = "systemctl start weft"
	}
	exitError := ""
	if s.Said != "" {
		exitError = ": " + s.Said
	}

	switch {
	case s.Process > 0:
		return Bad("router",
			fmt.Sprintf("the router (process %d) is running but not responding: it is still starting, or it is hung",
				s.Process),
			fmt.Sprintf("weft logs --tail 50; if it makes no progress: kill -9 %d && %s", s.Process, launch))
	case !s.Launched && (s.Crashed || exitError != ""):
		return Bad("router", "the first launch on this host failed"+exitError,
			"repeat the same weft launch command; the log: weft logs --tail 50")
	// A router that was killed has had no chance to log an error.
	case s.Crashed && exitError == "":
		return Bad("router", "the router was killed, or the host lost power", launch+"; the log: weft logs --tail 50")
	case s.Crashed:
		return Bad("router", "the router crashed"+exitError, launch+"; the log: weft logs --tail 50")
	case exitError != "":
		// Starting again would only repeat an error that has a remedy.
		if s.Advised != "" {
			launch = s.Advised + "; to start the router: " + launch
		}
		return Bad("router", "the router exited"+exitError, launch+"; the log: weft logs --tail 50")
	case s.Launched:
		return Bad("router", "the router was stopped", launch)
	case s.KnowsMembers:
		return Bad("router", "this host belongs to a mesh with other hosts, but its token file is gone",
			"rejoin with the `weft token` of another host: weft launch --resume --token-file -")
	}
	return Bad("router", "weft has not been launched on this host",
		"weft launch, or to join a mesh: weft launch --token-file - (with the `weft token` of a member)")
}
