// Package testenv reads the environment variables that select and size tests, and checks their prerequisites.
// Only tests import this package.
//
// These variables control the tests:
//
//	WEFT_KEEP_LAB=1       keeps the hosts of a failed test
//	WEFT_HEAVY=1          runs the integration tests and the long simulations even without -run
//	WEFT_LONG=1           enables the tests that are too slow for CI; select them with -run
//	WEFT_VARIANTS=1       skips the releases of weft, Docker and Debian that CI tries, as the stage "variants" does
//	WEFT_QUICK=1          skips slow tests and those that need root, as `make check` does
//	WEFT_BENCH=1          enables the benchmarks in package integration
//	WEFT_TIMING=1         enforces limits on CPU time and latency, which hold only on an idle machine
//	WEFT_SIZE=N           sets a test's number of rounds, hosts or containers
//	WEFT_SEED=N           sets the first seed
//	WEFT_SEEDS=N          sets the number of seeds
//	RAPID_SEED=N          sets the seed of the property tests, which is 1 in CI; 0 picks a random one
//	WEFT_DOCKER=SUITE     runs integration tests on the Docker of Debian's bookworm, trixie or forky
//	WEFT_DOCKER=debian    runs them on the Docker of this machine's release of Debian, as `make test` does
//	WEFT_FAST_PATH=false  disables the fast path in integration tests
//	WEFTTEST_VERIFY=1     makes a router panic if a partial reconciliation differs from a full one
//	CI=true               fails a test that lacks a prerequisite, instead of skipping it
package testenv

import (
	"flag"
	"os"
	"strconv"
	"testing"
)

func isSet(name string) bool { return os.Getenv(name) != "" }

// Slow skips a test that takes several seconds if WEFT_QUICK is set, as in `make check`.
func Slow(t testing.TB) {
	t.Helper()
	if isSet("WEFT_QUICK") {
		t.Skip("too slow for make check")
	}
}

// HeavyRequested reports whether to run the tests that take minutes, which a plain `go test ./...` omits. They run if
// -run selects tests by name, or if WEFT_HEAVY is set, as in scripts/test.sh. Call it after flag.Parse.
func HeavyRequested() bool {
	return isSet("WEFT_HEAVY") || flag.Lookup("test.run").Value.String() != ""
}

// Heavy skips a long simulation unless HeavyRequested. Such tests count as Slow.
func Heavy(t testing.TB) {
	t.Helper()
	Slow(t)
	if !HeavyRequested() {
		t.Skip("a long simulation: select it with -run, or set WEFT_HEAVY=1")
	}
}

// Long skips a test that CI has no time for, unless WEFT_LONG is set.
func Long(t testing.TB) {
	t.Helper()
	if !isSet("WEFT_LONG") {
		t.Skip("set WEFT_LONG=1, or run make test-long")
	}
}

// OnlyVariants reports whether WEFT_VARIANTS skips the subtests that CI runs.
func OnlyVariants() bool { return isSet("WEFT_VARIANTS") }

// Bench skips a benchmark unless WEFT_BENCH is set. target is the make target that runs it.
func Bench(t testing.TB, target string) {
	t.Helper()
	if !isSet("WEFT_BENCH") {
		t.Skipf("set WEFT_BENCH=1, or run make %s", target)
	}
}

// ChecksTiming reports whether WEFT_TIMING enforces limits on CPU time and latency. They hold only on an idle
// machine, so benchmarks enforce them and tests do not.
func ChecksTiming() bool { return isSet("WEFT_TIMING") }

// KeepsLab reports whether WEFT_KEEP_LAB leaves the hosts of a failed test running.
func KeepsLab() bool { return isSet("WEFT_KEEP_LAB") }

// InVM reports whether the test runs in an emulated machine, which is slow and has only the programs copied into it.
// The test that boots the machine sets WEFT_GUEST.
func InVM() bool { return isSet("WEFT_GUEST") }

// Size returns WEFT_SIZE, a test's number of rounds, hosts or containers, or standard if it is not set.
func Size(t testing.TB, standard int) int {
	t.Helper()
	return number(t, "WEFT_SIZE", standard)
}

// Seeds returns the seeds of a randomized test: WEFT_SEEDS of them, starting at WEFT_SEED or 1. Without WEFT_SEEDS
// it returns the one seed that WEFT_SEED replays, or else the standard number of seeds.
func Seeds(t testing.TB, standard int) []uint64 {
	t.Helper()
	if Replaying() {
		standard = 1
	}
	first := number(t, "WEFT_SEED", 1)
	seeds := make([]uint64, number(t, "WEFT_SEEDS", standard))
	for i := range seeds {
		seeds[i] = uint64(first + i)
	}
	return seeds
}

// Replaying reports whether WEFT_SEED selects a single seed, for which simulations print their logs.
func Replaying() bool { return isSet("WEFT_SEED") && !isSet("WEFT_SEEDS") }

func number(t testing.TB, name string, standard int) int {
	t.Helper()
	if !isSet(name) {
		return standard
	}
	n, err := strconv.Atoi(os.Getenv(name))
	if err != nil || n < 1 {
		t.Fatalf("%s=%q: want a positive integer", name, os.Getenv(name))
	}
	return n
}

// Missing skips a test that lacks a prerequisite, or fails it if CI=true.
func Missing(t testing.TB, prerequisite string) {
	t.Helper()
	stop := t.Skipf
	if os.Getenv("CI") == "true" {
		stop = t.Fatalf
	}
	stop("this test needs %s", prerequisite)
}

// NeedRoot skips a test that uses the kernel's networking unless it runs as root, or fails it if CI=true. Such tests
// count as Slow.
func NeedRoot(t testing.TB) {
	t.Helper()
	Slow(t)
	if os.Geteuid() != 0 {
		Missing(t, "root")
	}
}
