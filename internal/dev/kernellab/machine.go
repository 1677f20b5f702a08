package kernellab

import "strings"

// machine describes how QEMU emulates an architecture.
type machine struct {
	emulator string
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
		hardware: strings.Fields("-cpu Nehalem -serial chardev:console -serial chardev:status"),
		ports:    "console=ttyS0 STATUS_PORT=ttyS1",
	},
	"arm64": {
		emulator: "qemu-system-aarch64",
		hardware: strings.Fields("-machine virt -cpu cortex-a72" + armSerial),
		ports:    armPorts,
	},
	"armhf": {
		emulator: "qemu-system-arm",
		// Debian's 32-bit kernel cannot address the PCI bus above 4 GiB.
		hardware: strings.Fields("-machine virt,highmem=off -cpu cortex-a15" + armSerial),
		ports:    armPorts,
	},
}
