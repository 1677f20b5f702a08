package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/journal"
)

// standardError returns os.Stderr, adapted to the systemd journal if that is where it leads.
func standardError() io.Writer {
	// The error is ignored, because a malformed JOURNAL_STREAM is not the journal's.
	if is, _ := journal.StderrIsJournalStream(); is {
		return &journalWriter{w: os.Stderr}
	}
	return os.Stderr
}

// journalWriter gives each line its priority (sd-daemon(3)), and removes the timestamp from log lines in text format,
// because the journal has its own. Log lines in JSON format keep all their fields.
type journalWriter struct {
	w io.Writer

	mu      sync.Mutex // guards midLine
	midLine bool       // the last write did not end in a newline
}

// Write implements [io.Writer]. A line may arrive in several writes, and then gets its prefix only once.
func (j *journalWriter) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()

	var out bytes.Buffer
	for line := range strings.Lines(string(p)) {
		if !j.midLine {
			if strings.HasPrefix(line, "time=") {
				_, line, _ = strings.Cut(line, " ")
			}

			// journald takes a leading <N> for the line's priority.
			fmt.Fprintf(&out, "<%d>", priorityOf(line))
		}
		out.WriteString(line)
		j.midLine = !strings.HasSuffix(line, "\n")
	}

	if _, err := out.WriteTo(j.w); err != nil {
		return 0, err
	}
	return len(p), nil
}

// priorityOf returns the priority of a log line without a leading timestamp, or of a message of the CLI.
func priorityOf(line string) journal.Priority {
	if strings.HasPrefix(line, `{"time":`) {
		// Rewrite a JSON line so that it starts like one in text format.
		_, level, _ := strings.Cut(line, `"level":"`)
		line = "level=" + level
	}

	for prefix, priority := range map[string]journal.Priority{
		"level=ERROR":     journal.PriErr,
		"weft: error: ":   journal.PriErr,
		"weft: hint: ":    journal.PriErr, // it belongs to the error before it
		"level=WARN":      journal.PriWarning,
		"weft: warning: ": journal.PriWarning,
		"level=DEBUG":     journal.PriDebug,
	} {
		if strings.HasPrefix(line, prefix) {
			return priority
		}
	}
	return journal.PriInfo
}

// journalHead matches what `journalctl --output short-unix` puts before a message: time, host and program.
var journalHead = regexp.MustCompile(`^(\d{1,12})\.(\d{6}) \S+ \S+: `)

// fromJournal converts a line of that output to the line that a log file would have.
func fromJournal(line string) string {
	m := journalHead.FindStringSubmatch(line)
	if m == nil {
		return line
	}
	message := line[len(m[0]):]
	if !strings.HasPrefix(message, "level=") {
		return message
	}

	micros, _ := strconv.ParseInt(m[1]+m[2], 10, 64) // at most 18 digits
	return "time=" + time.UnixMicro(micros).Format("2006-01-02T15:04:05.000Z07:00") + " " + message
}
