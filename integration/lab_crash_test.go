package integration

import (
	"regexp"
	"testing"

	"weft/dev/debianlab"
	"weft/internal/netlab"
)

// A supervisor restarts a process that has crashed, and the race detector only prints its report, so a test can pass
// after either. Every lab therefore ends with a search of its logs.

// crashLine matches the first line of what Go prints for a panic, a fatal error or a data race. The server of net/http
// recovers from a handler's panic, and logs it.
var crashLine = regexp.MustCompile(`(?m)^(panic: |fatal error: |WARNING: DATA RACE)|http: panic serving`)

// processLogs are the files to which weft's background processes write.
var processLogs = []string{
	"/run/weft/router.log", "/run/weft/router.log.old",
	"/run/weft/device.log", "/run/weft/device.log.old",
	"/run/weft/forwarder.log",
}

// crashIn returns the beginning of the first report of a crash in a log, or "" if there is none.
func crashIn(log string) string {
	match := crashLine.FindStringIndex(log)
	if match == nil {
		return ""
	}
	report := log[match[0]:]
	return report[:min(len(report), 8000)]
}

// checkNoCrash fails the test if the output of a lab's commands, or a log on one of its hosts, reports a crash.
func checkNoCrash(t *testing.T, lab *netlab.Lab) {
	logs := lab.Logs()
	for _, h := range lab.Hosts() {
		for _, path := range processLogs {
			// Most hosts have only some of these files.
			if log, err := h.ReadFile(path); err == nil {
				logs[h.Name()+":"+path] = string(log)
			}
		}
	}

	for name, log := range logs {
		if report := crashIn(log); report != "" {
			t.Errorf("the log %s reports a crash:\n%s", name, report)
		}
	}
}

// checkNoCrashInJournal is checkNoCrash for a whole host, whose router logs to the journal. A host that is off has no
// log to read.
func checkNoCrashInJournal(t *testing.T, h *debianlab.Host) {
	log, _, _ := h.Run("sh", "-c", "journalctl --unit weft --output cat; cat /run/weft/*.log")
	if report := crashIn(log); report != "" {
		t.Errorf("the logs of %s report a crash:\n%s", h.Name(), report)
	}
}

func TestCrashIsRecognized(t *testing.T) {
	for log, isCrash := range map[string]bool{
		"level=INFO msg=ready\npanic: runtime error: index out of range [1]\n": true,
		"fatal error: concurrent map writes\n":                                 true,
		"==================\nWARNING: DATA RACE\nRead at 0x00c000012345\n":     true,
		`level=WARN msg="http: panic serving @: nil map"`:                      true,
		"Kernel command line: quiet panic=-1\n":                                false,
		"sysctl kernel/panic: permission denied\n":                             false,
	} {
		if got := crashIn(log) != ""; got != isCrash {
			t.Errorf("%q: recognized a crash: %v, want %v", log, got, isCrash)
		}
	}
}
