package diagnostics

import (
	"os"
	"strconv"
	"strings"

	"weft/api/doctor"
)

// conntrackUsage reads the usage of the conntrack table. Values that the kernel does not report are zero.
func conntrackUsage() doctor.Conntrack {
	read := func(name string) int {
		b, _ := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_" + name)
		n, _ := strconv.Atoi(strings.TrimSpace(string(b)))
		return n
	}
	return doctor.Conntrack{Count: read("count"), Max: read("max")}
}
