package integration

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// diagnosis is the output of `weft doctor --json`, with one entry per check result.
type diagnosis []struct {
	Host, Check, Text, Try string
	OK                     bool
}

// wrong returns the failed checks as "HOST CHECK".
func (d diagnosis) wrong() (out []string) {
	for _, r := range d {
		if !r.OK {
			out = append(out, r.Host+" "+r.Check)
		}
	}
	return out
}

// doctor runs `weft doctor` on a host, and fails the test unless the exit code matches the findings.
func doctor(t *testing.T, h *netlab.Host, args ...string) (d diagnosis, text string) {
	t.Helper()
	out, stderr, err := h.Run(append([]string{weft, "doctor", "--json"}, args...)...)
	if jerr := json.Unmarshal([]byte(out), &d); jerr != nil {
		t.Fatalf("%s: weft doctor %v: %v\n%s%s", h.Name(), args, jerr, out, stderr)
	}
	text, _, _ = h.Run(append([]string{weft, "doctor"}, args...)...)
	if wrong := len(d.wrong()) > 0; wrong != (exitCode(err) == 1) || wrong != (err != nil) {
		t.Errorf("%s: weft doctor %v returned %v, which does not match its findings:\n%s", h.Name(), args, err, text)
	}
	return d, text
}

// finds waits until doctor reports a failed check whose message contains text and whose hint contains try.
func finds(t *testing.T, h *netlab.Host, args []string, host, check, text, try string) {
	t.Helper()
	eventually(t, 30*time.Second, fmt.Sprintf("%s finds %q at %s", h.Name(), text, host), func() error {
		d, shown := doctor(t, h, args...)
		for _, r := range d {
			if !r.OK && r.Host == host && r.Check == check && strings.Contains(r.Text, text) && strings.Contains(r.Try, try) {
				return nil
			}
		}
		return errText(shown)
	})
}

// healthy waits until doctor reports no problems.
func healthy(t *testing.T, h *netlab.Host, args ...string) (text string) {
	t.Helper()
	eventually(t, 30*time.Second, fmt.Sprintf("%s finds nothing wrong with %v", h.Name(), args), func() error {
		d, shown := doctor(t, h, args...)
		text = shown
		if len(d.wrong()) > 0 {
			return errText(shown)
		}
		return nil
	})
	return text
}

// doubtsNothing checks that doctor gives no advice on the hosts' projects, not even in a line for information.
func doubtsNothing(t *testing.T, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		var d diagnosis
		out, stderr, _ := h.Run(weft, "doctor", "--json") // the test's final check judges the problems
		if err := json.Unmarshal([]byte(out), &d); err != nil || len(d) == 0 {
			t.Fatalf("%s: weft doctor: %v\n%s%s", h.Name(), err, out, stderr)
		}

		for _, r := range d {
			if r.Check == "volumes" || r.Check == "bridges" || r.Check == "identity" {
				t.Errorf("%s: doctor has a doubt: %s", h.Name(), r.Text)
			}
		}
	}
}

// unwrapped joins the lines that doctor has wrapped.
func unwrapped(out string) string { return regexp.MustCompile(`\n {17}`).ReplaceAllString(out, " ") }
