package main

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// dnsperf holds the statistics that dnsperf(1) prints when it exits.
type dnsperf struct {
	sent, completed, lost float64 // queries
	seconds, perSecond    float64 // perSecond are completed ones
}

// readDnsperf reads what dnsperf has printed. It is an error if nothing was answered, or anything
// with an error: a server that refuses is the fastest.
func readDnsperf(out string) (stats dnsperf, err error) {
	figure := func(to *float64, pattern string) {
		m := regexp.MustCompile(pattern).FindStringSubmatch(out)
		if m == nil {
			err = errors.Join(err, fmt.Errorf("no %q in what dnsperf says", pattern))
			return
		}
		var bad error
		*to, bad = strconv.ParseFloat(m[1], 64)
		err = errors.Join(err, bad)
	}

	figure(&stats.sent, `Queries sent:\s+(\d+)`)
	figure(&stats.completed, `Queries completed:\s+(\d+)`)
	figure(&stats.lost, `Queries lost:\s+(\d+)`)
	figure(&stats.seconds, `Run time \(s\):\s+([\d.]+)`)
	figure(&stats.perSecond, `Queries per second:\s+([\d.]+)`)

	codes := regexp.MustCompile(`Response codes:[ \t]+([^\n]*)`).FindStringSubmatch(out)
	switch {
	case err != nil:
	case stats.completed == 0:
		err = errors.New("no question was answered")
	case codes == nil || !strings.HasPrefix(codes[1], "NOERROR ") || strings.Contains(codes[1], ","):
		err = errors.New("not all answers are NOERROR")
	}
	if err != nil {
		// The statistics may be preceded by a line for each query.
		if at := strings.Index(out, "Statistics:"); at > 0 {
			out = out[at:]
		}
		return stats, fmt.Errorf("%w\n%s", err, out)
	}
	return stats, nil
}
