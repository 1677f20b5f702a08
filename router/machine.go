package router

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"weft/api"
	"weft/internal/shell"
	"weft/mesh"
)

// machineFile is the file in the state directory that names the machine to which the identity belongs. It is a JSON
// object with the content of each of machineIDFiles.
const machineFile = "machine.json"

// machineIDFiles tell a machine from a copy of its disk. A copy often keeps the first, but not the firmware's IDs.
var machineIDFiles = []string{"/etc/machine-id", "/sys/class/dmi/id/product_uuid", "/proc/device-tree/serial-number"}

// readMachineID returns the content of one of machineIDFiles, or "" if this machine or container lacks it.
func readMachineID(path string) string {
	id, _ := os.ReadFile(path)
	return strings.TrimSpace(string(id))
}

// recordMachine ties a new identity, or one without a record, to this machine. An ephemeral host gets no record: its
// reset at shutdown is unattended, and the mesh removes such a host anyway once it is absent.
func recordMachine(opts Options, isNewIdentity bool) error {
	path := filepath.Join(opts.StateDir, machineFile)
	if opts.Ephemeral {
		return os.RemoveAll(path)
	}
	if _, err := os.Stat(path); err == nil && !isNewIdentity {
		return nil
	}

	ids := map[string]string{}
	for _, file := range machineIDFiles {
		ids[file] = readMachineID(file)
	}
	record, _ := json.Marshal(ids) // only strings: cannot fail
	return WriteFileDurable(path, record)
}

// checkSameMachine refuses to leave the mesh with an identity from another machine, which may still need it. Only the
// operator knows whether this machine is a copy or a replacement.
func checkSameMachine(stateDir string) error {
	path := filepath.Join(stateDir, machineFile)
	// A missing or corrupt record is no evidence of a copy.
	var recorded map[string]string
	record, _ := os.ReadFile(path)
	_ = json.Unmarshal(record, &recorded)

	for _, file := range machineIDFiles {
		if was, is := recorded[file], readMachineID(file); was != "" && is != "" && was != is {
			return api.Conflict("to reset only this copy: "+mesh.ResetCopy+"\n"+
				"if this machine has replaced the original: rm "+shell.Quote(path)+" && weft reset",
				"this host's identity comes from another machine (%s differs), "+
					"which a reset would remove from the mesh", file)
		}
	}
	return nil
}
