package integration

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"
)

// replay runs the examples of one section of the manual. Unlike follow, it also compares warnings and errors, and
// accepts the differences that resembles describes.
func replay(t *testing.T, hs []guideHost, page, heading string) {
	t.Helper()
	steps := transcript(section(t, page, heading))
	if len(steps) == 0 {
		t.Fatalf("%s has no example under %q", page, heading)
	}
	for _, step := range steps {
		replayStep(t, hs[step.host], step)
	}
}

// changesState matches the commands that show output, but must succeed at the first attempt.
var changesState = regexp.MustCompile(`^weft (attach|evict|reset|rmpeer|set|token)\b`)

// replayStep runs one command, which must fail exactly if the manual shows an error.
func replayStep(t *testing.T, h guideHost, step transcriptStep) {
	t.Helper()
	if step.output == "" {
		on(t, h, step.command)
		return
	}

	mustFail := strings.Contains(step.output, "weft: error:")
	compare := func() error {
		out, _, err := h.Run("bash", "-ec", "exec 2>&1; "+step.command)
		failed := err != nil
		if failed != mustFail || !resembles(out, step.output) {
			return fmt.Errorf("got (error: %v)\n%swant\n%s", err, out, step.output)
		}
		return nil
	}

	what := h.Name() + "# " + step.command
	if !changesState.MatchString(step.command) {
		eventually(t, time.Minute, what, compare)
		return
	}
	if err := compare(); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// varyingValues differ between runs.
var varyingValues = regexp.MustCompile(strings.Join([]string{
	`\b[a-z2-7]{16}\b(\(host\d\))?`, // a peer ID, which also decides the order of a list
	`\d+\.\d+\.\d+\.\d+`,
	`\d+\.\d+\.\d+\S*|API [\d.]+`,
	`\d{4}-\S+Z|\d{4}-\d\d-\d\d \d\d:\d\d \S+`,
	`[\d.]+ms\b|\w+ ago\b|\bnow\b`,
	`[\d.]+ ([MGT]iB|IPs)`,
}, "|"))

// deniedPackets includes retransmissions.
var deniedPackets = regexp.MustCompile(`/tcp \d+`)

// resembles compares output with an example, in which "…" stands for any text. It ignores spacing and varying values.
func resembles(output, example string) bool {
	normalize := func(text string) string {
		text = strings.Join(strings.Fields(text), " ")
		text = deniedPackets.ReplaceAllString(text, "/tcp *")
		return varyingValues.ReplaceAllString(text, "*")
	}
	pattern := strings.ReplaceAll(regexp.QuoteMeta(normalize(example)), "…", ".*")
	return regexp.MustCompile("^" + pattern + "$").MatchString(normalize(output))
}

func TestResembles(t *testing.T) {
	const example = "…\n  ok  db (10.32.0.1) port 22, 2s ago"
	for output, want := range map[string]bool{
		"host1 ok db (10.47.254.0)\n port 22, now": true,
		"host1 !! db (10.32.0.1) port 22, now":     false,
		"host1 ok db (10.32.0.1) port 23, now":     false,
		"host1 ok db (10.32.0.1) port 22, now too": false,
	} {
		if got := resembles(output, example); got != want {
			t.Errorf("resembles(%q) = %v, want %v", output, got, want)
		}
	}
}
