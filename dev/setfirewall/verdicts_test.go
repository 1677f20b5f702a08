package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// reference is the commit whose firewall the tests compare with: the last one that changed a verdict, or a name
// that main.go uses or sends as JSON.
//
// A change to the order or form of rules must pass against it. To change a verdict on purpose, commit that change
// alone, check that the reported differences are the intended ones, and name that commit here in the next one.
const reference = "729d669d368a88b3b192bab83254096b7e9bc1ea"

// TestSameVerdicts sends the same random packets through the reference's rules and today's, in the real kernel. It
// compares how far each gets, its conntrack state, mark and headers along the way, and the reason for a drop.
func TestSameVerdicts(t *testing.T) {
	netlab.Require(t, "root", "git", "go", "ip", "nft")
	testenv.Slow(t)
	old := buildReference(t)

	for _, seed := range testenv.Seeds(t, 1) {
		for _, s := range scenarios {
			t.Run(fmt.Sprint(s.name, "/", seed), func(t *testing.T) {
				stop := request.apply
				if s.stoppedByReference {
					stop = old
				}
				want, got := newMachine(t, s, old, old), newMachine(t, s, request.apply, stop)
				if difference := compare(t, want, got, seed); difference != "" {
					t.Fatalf("WEFT_SEED=%d: %s", seed, difference)
				}
				for _, reason := range s.reasons {
					if !want.reasons[reason] {
						t.Errorf("no packet was dropped as %q, only as %q", reason, slices.Sorted(maps.Keys(want.reasons)))
					}
				}
			})
		}
	}

	// The comparison must notice an early exit that is too wide, whatever it skips.
	for skipped, exit := range map[string]string{
		"a drop of forwarded packets": `inet weft forward iifname != "weft*" oifname != "weft*"`,
		"a drop of received packets":  `inet weft input iifname != "weft*" ip daddr != 169.254.53.1`,
		"a drop of sent IPv6 packets": `inet weft output oifname != "weft*" meta nfproto ipv6`,
		"a drop on a similar name":    `inet weft output oifname "weftx"`,
		"a drop of frames":            `bridge weft prerouting meta protocol arp`,
		"an exemption from tracking":  `inet weft prerouting iifname != "weft*"`,
		"a rewrite":                   `inet weft rewrite meta l4proto != udp`,
		"a mark":                      `inet weft export-marks iifname "weftwg"`,
	} {
		t.Run("notices skipping "+skipped, func(t *testing.T) {
			want, got := newMachine(t, gateway, old, old), newMachine(t, gateway, request.apply, request.apply)
			sh(t, "nft 'insert rule "+exit+" accept'")
			difference := compare(t, want, got, 1)
			if difference == "" {
				t.Errorf("no packet behaves differently after %s accept", exit)
			}
			t.Log(difference)
		})
	}
}

// compare describes the first packet that two machines treat differently, if there is one.
func compare(t *testing.T, want, got *machine, seed uint64) (difference string) {
	pinToCPU(t)
	g := newGenerator(seed)
	for i := range testenv.Size(t, 2000) {
		p := g.next()
		before, after := want.send(p), got.send(p)
		if !slices.Equal(before, after) {
			return fmt.Sprintf("packet %d, %v\nreference:%v\ntoday:%v", i, p, before, after)
		}
		g.observe(p, before)
	}
	return ""
}

// pinToCPU keeps the test's thread on one CPU, whose queue then delivers packets over loopback in order.
func pinToCPU(t *testing.T) {
	// The thread is never unlocked, so that it exits with the test.
	runtime.LockOSThread()
	var allowed, one unix.CPUSet
	check(t, unix.SchedGetaffinity(0, &allowed))
	for cpu := 0; one.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	check(t, unix.SchedSetaffinity(0, &one))
}

// buildReference builds main.go in the reference's tree, and returns a function that runs it.
func buildReference(t *testing.T) func(request) error {
	dir := t.TempDir()
	archive := exec.Command("git", "archive", "--output", dir+"/source.tar", reference, "go.mod", "go.sum", "host", "internal")
	archive.Dir = filepath.Join("..", "..")
	if out, err := archive.CombinedOutput(); err != nil {
		testenv.Missing(t, fmt.Sprintf("commit %.7s in the Git history; try `git fetch --unshallow`: %s", reference, out))
	}

	source, err := os.ReadFile("main.go")
	check(t, err)
	check(t, os.WriteFile(dir+"/main.go", source, 0o600))
	sh(t, "cd '"+dir+"'; tar -xf source.tar; CGO_ENABLED=0 GOWORK=off go build -trimpath -ldflags '-s -w' -o setfirewall .")

	// A reference that predates host.IPv4 expects the addresses of access rules as text.
	predatesIPv4 := exec.Command("grep", "-rq", "^type IPv4 ", dir+"/host").Run() != nil
	ruleAddr := regexp.MustCompile(`("(?:To|FirstSource|LastSource)"):\[(\d+),(\d+),(\d+),(\d+)\]`)

	return func(r request) error {
		text, err := json.Marshal(r)
		if err != nil {
			return err
		}
		if predatesIPv4 {
			text = ruleAddr.ReplaceAll(text, []byte(`$1:"$2.$3.$4.$5"`))
		}

		cmd := exec.Command(dir + "/setfirewall")
		cmd.Stdin = bytes.NewReader(text)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("reference: %w: %s", err, out)
		}
		return nil
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sh runs a script in the calling thread's network namespace.
func sh(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}
