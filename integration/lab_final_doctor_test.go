package integration

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A test whose lab has run Docker ends with `weft doctor` on every host, which must report exactly what the test has
// declared with leavesBroken. The check follows the test's own cleanups.

// finding is a failed check of doctor, with a part of its text.
type finding struct{ check, text string }

var declared = struct {
	sync.Mutex
	findings map[*netlab.Host][]finding
}{findings: map[*netlab.Host][]finding{}}

// leavesBroken declares that, when the test ends, doctor on h fails this check with a message that contains text.
func leavesBroken(h *netlab.Host, check, text string) {
	declared.Lock()
	defer declared.Unlock()
	declared.findings[h] = append(declared.findings[h], finding{check, text})
}

// checkHealth waits until doctor reports the declared findings on each host, and no others.
func checkHealth(t *testing.T, lab *netlab.Lab) {
	hosts := lab.Hosts()
	if !slices.ContainsFunc(hosts, (*netlab.Host).HasRunDocker) {
		return
	}

	const within = 30 * time.Second // a dead host is detected within about 15 s
	begin := time.Now()
	tick := time.NewTicker(2 * time.Second) // doctor reconciles and probes
	defer tick.Stop()

	for _, h := range hosts {
		declared.Lock()
		want := declared.findings[h]
		delete(declared.findings, h)
		declared.Unlock()

		wrong := surprisesOn(h, want)
		for ; len(wrong) > 0 && time.Since(begin) < stretched(within); wrong = surprisesOn(h, want) {
			<-tick.C
		}
		for _, text := range wrong {
			t.Errorf("final doctor on %s: %s", h.Name(), text)
		}
	}
}

// surprisesOn runs doctor on a host. It exempts hosts that are in no mesh, and routers of earlier releases.
func surprisesOn(h *netlab.Host, want []finding) []string {
	out, stderr, err := h.Run(weft, "doctor", "--json")
	var d diagnosis
	var wrong []string
	switch {
	case json.Unmarshal([]byte(out), &d) != nil || len(d) == 0 || (err != nil) != (len(d.wrong()) > 0):
		wrong = []string{fmt.Sprintf("%v: %s", err, tail(out+stderr, 300))}
	case len(want) == 0 && d[0].Text == "weft has not been launched on this host":
	default:
		wrong = d.surprises(want)
	}

	if len(wrong) > 0 {
		if r, err := reportOf(h); err == nil && strings.HasPrefix(r.Version, "released-") {
			return nil
		}
	}
	return wrong
}

// ofTestMachine are the findings that depend on how the tests are run.
var ofTestMachine = []finding{
	{"mesh", "this host is overloaded"},
	{"version", "but the installed binary is"}, // the router is from a package or an image
}

// surprises describes the findings that were not declared, and the declared ones that are absent.
func (d diagnosis) surprises(want []finding) (out []string) {
	seen := map[finding]bool{}
	for _, r := range d {
		expected := r.OK
		for _, f := range slices.Concat(want, ofTestMachine) {
			if !r.OK && r.Check == f.check && strings.Contains(r.Text, f.text) {
				seen[f], expected = true, true
			}
		}
		if !expected {
			out = append(out, fmt.Sprintf("undeclared %q finding: %s", r.Check, r.Text))
		}
	}

	for _, f := range want {
		if !seen[f] {
			out = append(out, fmt.Sprintf("the declared %q finding %q is absent", f.check, f.text))
		}
	}
	return out
}

func TestFinalDoctorComparesBothWays(t *testing.T) {
	d := diagnosis{{Check: "disk", Text: "1 GiB free", OK: true}, {Check: "links", Text: "host2 is not responding"}}
	dead := finding{"links", "host2"}
	for want, declarations := range map[int][]finding{0: {dead}, 1: nil, 2: {{"disk", "free"}}} {
		if got := d.surprises(declarations); len(got) != want {
			t.Errorf("with %v declared, the surprises are %q, want %d", declarations, got, want)
		}
	}
}
