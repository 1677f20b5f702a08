package report

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// Each sighting is "SECOND HOST CODE", about one subject. A bar separates the calls of Merge.
func TestSightings(t *testing.T) {
	for name, tt := range map[string]struct{ sightings, want string }{
		"two hosts see an outage":    {"0 a fail,1 b fail,90 b return,91 a return", "fail ab,return ba"},
		"two outages":                {"0 a fail,1 b fail,9 a return,9 b return,20 b fail,21 a fail", "fail ab,return ab,fail ba"},
		"one host sees it twice":     {"0 a fail,20 a fail", "fail a,fail a"},
		"other hosts see the second": {"0 a fail,9 a return,500 b fail,509 b return", "fail a,return a,fail b,return b"},
		"one host missed the first":  {"0 a fail,3 a return,6 a stop,6 b stop,9 b fail", "fail a,return a,stop ab,fail b"},
		"two outages, much later": {
			"0 a fail,3 a return,6 a fail,9 a return|1 b fail,4 b return,7 b fail,10 b return",
			"fail a,return a,fail a,return a",
		},
		"a host that was off":        {"0 a return,90000 b return", "return ab"},
		"in a later response":        {"0 a fail|1 b fail", "fail a"},
		"a whole outage, much later": {"0 a fail|300 a return|1 b fail,301 b return", "fail a,return a"},
	} {
		sightings := Sightings{}
		var got []string
		for batch := range strings.SplitSeq(tt.sightings, "|") {
			var events []Event
			for text := range strings.SplitSeq(batch, ",") {
				var second int64
				e := Event{Subject: "host", SeenBy: make([]string, 1)}
				if _, err := fmt.Sscan(text, &second, &e.SeenBy[0], &e.Code); err != nil {
					t.Fatal(err)
				}
				e.Time = time.Unix(second, 0)
				events = append(events, e)
			}
			for _, e := range sightings.Merge(events) {
				got = append(got, e.Code+" "+strings.Join(e.SeenBy, ""))
			}
		}
		if !slices.Equal(got, strings.Split(tt.want, ",")) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestEventLineIsOneLine(t *testing.T) {
	e := Event{
		Time:   time.Date(2027, 1, 2, 3, 4, 5, 0, time.Local),
		Code:   "host-fail",
		Name:   "host3\n\x1b[2J",
		Detail: "lost db",
		SeenBy: []string{"a", "b", "c", "d"},
	}
	const want = "2027-01-02 03:04:05 - host-fail host3 [2J lost db (seen by a, b, c and 1 more)"
	if got := e.Line(); strings.Contains(got, "\n") || strings.Join(strings.Fields(got), " ") != want {
		t.Errorf("got %q", got)
	}
}
