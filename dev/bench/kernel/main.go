// Command kernel compares weft on kernel WireGuard with hand-built WireGuard and a bridge, and with VXLAN and
// IPsec as Swarm configures them, in emulated instructions.
//
// It boots each of Debian's kernels in a virtual machine whose clock counts instructions, and runs itself there. One
// emulated CPU runs both hosts and both applications, so a count covers all the work for an operation, and does not
// depend on the load of this machine. Instructions are not cycles: they omit cache misses and parallelism.
//
// To make the counts repeat, the routers are paused, idle time is subtracted, the order in which threads run is fixed,
// and one thread plays both client and server without Go's scheduler. See meter.go and workloads.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"weft/dev/kernellab"
)

// cpu has the instructions that the fast implementations of both ciphers need: AES-NI and PCLMULQDQ for AES-GCM, and
// AVX2 for ChaCha20-Poly1305.
const cpu = "Nehalem,+aes,+pclmulqdq,+xsave,+xsaveopt,+avx,+avx2"

type options struct {
	suites, builds  []string
	rounds          int
	profile, limits bool
}

func main() {
	var opts options
	suites := flag.String("suites", "bookworm,trixie", "the Debian suites whose kernels to boot")
	builds := flag.String("weft", "bin/weft", "the builds to compare, separated by commas; limits apply to the first")
	flag.IntVar(&opts.rounds, "rounds", 3, "rounds of each measurement")
	flag.BoolVar(&opts.profile, "profile", false, "also show the cost of each base chain of the first build")
	flag.BoolVar(&opts.limits, "limits", true, "fail if mesh traffic costs too much, or the rounds disagree")
	flag.Parse()

	if opts.rounds < 1 {
		fmt.Fprintln(os.Stderr, "benchkernel: -rounds must be at least 1")
		os.Exit(2)
	}
	opts.suites, opts.builds = strings.Split(*suites, ","), strings.Split(*builds, ",")

	run := bootGuests
	if kernellab.Inside() {
		run = compare
	}
	if err := run(opts); err != nil {
		fmt.Fprintln(os.Stderr, "benchkernel:", err)
		os.Exit(1)
	}
}

// bootGuests runs this program on each kernel in turn.
func bootGuests(opts options) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	files := map[string]string{}
	var builds []string
	for i, build := range opts.builds {
		inGuest := fmt.Sprintf("/builds/%d/weft", i+1)
		files[inGuest] = build
		builds = append(builds, inGuest)
		fmt.Printf("%s is %s\n", buildName(i), build)
	}

	// Signals for preemption and garbage collections would add to some counts.
	script := fmt.Sprintf("GODEBUG=asyncpreemptoff=1 GOGC=off exec %s -weft %s -rounds %d -profile=%t -limits=%t",
		filepath.Base(self), strings.Join(builds, ","), opts.rounds, opts.profile, opts.limits)

	var errs []error
	for _, suite := range opts.suites {
		// Without the timeout, a guest without connectivity would hang.
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		err := kernellab.Run(ctx, kernellab.Guest{
			Kernel:   kernellab.SuiteKernel(suite),
			CPU:      cpu,
			Programs: []string{self, "bridge", "ip", "nft", "wg"},
			Files:    files,
			Script:   script,
			Output:   os.Stdout,
		})
		cancel()
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", suite, err))
		}
	}
	return errors.Join(errs...)
}

func buildName(i int) string { return fmt.Sprint("weft", i+1) }
