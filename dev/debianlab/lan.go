// Package debianlab boots whole Debian hosts in a netlab.Lab: systemd as PID 1, with journald, networkd, resolved, sshd
// and Debian's Docker as services. scripts/debian.sh builds their root file systems, and each host writes to an overlay
// of its own. Closing the lab removes the hosts. The package knows nothing of weft.
//
// The hosts share a LAN whose gateway serves DHCP, router advertisements and their names, and forwards nothing. Root
// may log in from any host to any other.
//
// A host runs in namespaces on this machine's kernel, without udev, or in a virtual machine on Debian's kernel. In
// namespaces, whatever it would share with the machine is absent or read-only: devices, sysctls outside the network
// namespace, /sys, other cgroups, and the capabilities for the clock, modules and the kernel's logs. That keeps
// Debian's services from changing the machine, but is no defense against a malicious root user.
//
// Hosts may boot and run commands concurrently. Reboot must not overlap with other calls for the same host.
package debianlab

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"sync/atomic"

	"weft/internal/netlab"
)

// The roots that scripts/debian.sh builds.
const (
	// Debian12 also has rpm. Its Compose is the program docker-compose.
	Debian12 = roots + "bookworm"
	// Debian12VM has a kernel, udev and AppArmor for a virtual machine.
	Debian12VM = roots + "bookworm-vm"
	// Debian13 also has Podman.
	Debian13 = roots + "trixie"
	// Debian13Podman also has podman-compose, and what Podman needs for pods and for bridges with DNS.
	Debian13Podman = roots + "trixie-podman"
	// Debian13Full has a kernel, udev and AppArmor for a virtual machine. It also has ufw, firewalld, nginx and
	// NetworkManager, which are disabled.
	Debian13Full = roots + "trixie-full"

	roots = "/var/cache/weft-test/debian/"
)

// Needs returns the prerequisites for booting a root, for netlab.Require.
func Needs(root string) []string {
	return []string{"root", root + ".packages", "dnsmasq", "ip", "nsenter", "setpriv", "ssh-keygen"}
}

// LAN is the network of the hosts: 192.168.77.0/24 and fd77::/64, with the DNS domain "lan".
type LAN struct {
	// Gateway has the first address of both prefixes, on the bridge "lan", and the name gateway.lan.
	Gateway *netlab.Host

	lab   *netlab.Lab
	dir   string
	hosts atomic.Int32
}

// lanScript creates the bridge and root's SSH key. Its argument is the LAN's directory.
const lanScript = `mkdir "$0"
ssh-keygen -q -t ed25519 -N '' -f "$0/id_ed25519"
ip link add lan address 02:00:00:77:00:01 up type bridge
ip address add 192.168.77.1/24 dev lan
ip address add fd77::1/64 dev lan nodad`

// NewLAN adds the LAN and its gateway to a lab, which can have only one.
func NewLAN(lab *netlab.Lab) (*LAN, error) {
	gateway, err := lab.Host("gateway", netlab.HostOptions{})
	if err != nil {
		return nil, err
	}

	lan := &LAN{Gateway: gateway, lab: lab, dir: filepath.Join(lab.Dir(), "debian")}
	if _, _, err := gateway.Run("sh", "-ec", lanScript, lan.dir); err != nil {
		return nil, err
	}

	dnsmasq := []string{
		"dnsmasq", "--keep-in-foreground", "--log-facility=-", "--conf-file=/dev/null", "--pid-file=", "--user=root",
		"--no-resolv", "--no-hosts", "--local=/#/", "--domain=lan", "--host-record=gateway.lan,192.168.77.1",
		"--quiet-dhcp", "--quiet-ra", "--no-ping", "--dhcp-authoritative", "--dhcp-leasefile=/run/leases",
		"--dhcp-range=192.168.77.0,static", "--dhcp-range=fd77::,ra-only", "--dhcp-option=option6:dns-server",
	}
	for n := range byte(maxHosts) {
		dnsmasq = append(dnsmasq, fmt.Sprintf("--dhcp-host=%s,%v", macOf(n+1), addrOf(n+1)))
	}
	if _, err := gateway.Start("dnsmasq", dnsmasq...); err != nil {
		return nil, err
	}
	return lan, nil
}

const maxHosts = 9

func macOf(n byte) string      { return fmt.Sprintf("02:00:00:77:00:%02x", 10+n) }
func addrOf(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 168, 77, 10 + n}) }
