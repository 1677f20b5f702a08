package kernellab

import "strings"

// machine describes how QEMU emulates an architecture.
type machine struct {
	emulator string
	cpu      string   // the default
	hardware []string // QEMU's flags, which connect the character devices "console" and "status" to serial ports
	ports    string   // the kernel parameters that name those ports
}

// The ARM board has one serial port, so the second is a PCI card.
const (
	armSerial = " -serial chardev:console -device pci-serial,chardev=status"
	armPorts  = "console=ttyAMA0 STATUS_PORT=ttyS0"
)

// machines is keyed by Debian's name for the architecture.
var machines = map[string]machine{
	"amd64": {
		emulator: "qemu-system-x86_64",
		// The wider vector instructions of later CPUs are slow to emulate.
		cpu:      "Nehalem",
		hardware: strings.Fields("-serial chardev:console -serial chardev:status"),
		ports:    "console=ttyS0 STATUS_PORT=ttyS1",
	},
	"arm64": {
		emulator: "qemu-system-aarch64",
		cpu:      "cortex-a72",
		hardware: strings.Fields("-machine virt" + armSerial),
		ports:    armPorts,
	},
	"armhf": {
		emulator: "qemu-system-arm",
		cpu:      "cortex-a15",
		// Debian's 32-bit kernel cannot address the PCI bus above 4 GiB.
		hardware: strings.Fields("-machine virt,highmem=off" + armSerial),
		ports:    armPorts,
	},
}
