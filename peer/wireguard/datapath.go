package wireguard

import (
	"fmt"

	"weft/internal/abridge"
)

// Datapath selects the WireGuard implementation.
type Datapath string

const (
	Auto      Datapath = "auto"      // adopt a running device; otherwise prefer the kernel to userspace
	Kernel    Datapath = "kernel"    // the Linux kernel's
	Userspace Datapath = "userspace" // package userspace, in a process of its own
	// WireGuardGo runs golang.zx2c4.com/wireguard instead. Both Userspace and WireGuardGo adopt a running device
	// of either kind.
	WireGuardGo Datapath = "wireguard-go"
)

// ParseDatapath parses a datapath name. The empty string means Auto.
func ParseDatapath(s string) (Datapath, error) {
	switch d := Datapath(s); d {
	case "":
		return Auto, nil
	case Auto, Kernel, Userspace, WireGuardGo:
		return d, nil
	}
	return "", fmt.Errorf("parse datapath %q: want auto, kernel, userspace or wireguard-go", abridge.Text(s))
}
