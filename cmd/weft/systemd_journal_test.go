package main

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
)

func TestJournalLines(t *testing.T) {
	var got strings.Builder
	w := &journalWriter{w: &got}
	log := slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelDebug}))

	log.Debug("a")
	log.Info("b", "name", "x\n<0>level=ERROR")
	log.Warn("c")
	log.Error("d")
	slog.New(slog.NewJSONHandler(w, nil)).Warn("e")
	fmt.Fprint(w, "weft: warning: f ")
	fmt.Fprint(w, "time=g\n<0>h\n")
	printError(w, fail("j", "i"))

	const want = `<7>level=DEBUG msg=a
<6>level=INFO msg=b name="x\n<0>level=ERROR"
<4>level=WARN msg=c
<3>level=ERROR msg=d
<4>{"time":"T","level":"WARN","msg":"e"}
<4>weft: warning: f time=g
<6><0>h
<3>weft: error: i
<3>weft: hint: j
`
	if got := regexp.MustCompile(`"time":"[^"]+"`).ReplaceAllString(got.String(), `"time":"T"`); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}

func FuzzFromJournal(f *testing.F) {
	f.Add("1798023600.250000 host weft[7]: level=WARN msg=a")
	f.Add("999999999999.999999 host systemd[1]: Started: weft")
	f.Add("-- Boot 1 --")

	f.Fuzz(func(t *testing.T, line string) {
		got := fromJournal(line)
		if _, message, _ := strings.Cut(got, " "); !strings.HasSuffix(line, got) &&
			(!logTime.MatchString(got) || !strings.HasSuffix(line, message)) {
			t.Errorf("fromJournal(%q) = %q, want a suffix of the line, or a timestamp and its message", line, got)
		}
	})
}
