package mesh

import (
	"log/slog"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"
)

// membershipLog collects the lines about joins and departures from a text log, as in "joined host3".
type membershipLog struct {
	mu     sync.Mutex
	events []string
}

var membershipLine = regexp.MustCompile(`msg="host (joined|left) the mesh" .*nickname=(\w+)`)

func (l *membershipLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if m := membershipLine.FindStringSubmatch(string(line)); m != nil {
		l.events = append(l.events, m[1]+" "+m[2])
	}
	return len(line), nil
}

func TestJoinsAndDeparturesAreLoggedOnce(t *testing.T) {
	for name, onlyTombstone := range map[string]bool{"with its oplog": false, "only its tombstone": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				logs := map[*box]*membershipLog{}
				newBox := func(name string) *box {
					b := w.box(name)
					logs[b] = &membershipLog{}
					b.log = slog.New(slog.NewTextHandler(logs[b], nil))
					return b
				}
				first, off, leaver := newBox("first"), newBox("off"), newBox("leaver")
				late, last := newBox("late"), newBox("last")
				settle := func(what string, bs ...*box) {
					w.within(time.Minute, what, func() bool { return oneMesh(bs...) })
					advance(10 * time.Second)
				}

				first.found()
				off.join(first)
				settle("the first join", first, off)
				leaver.join(first)
				settle("the second join", first, off, leaver)

				// One host is off while another one joins, and a third one leaves.
				off.stop()
				late.join(first)
				settle("the third join", first, leaver, late)
				w.depart(leaver, onlyTombstone, first, late)
				off.join(first)
				settle("the return", first, off, late)

				// Restarts repeat nothing.
				for _, b := range []*box{first, off, late} {
					b.stop()
					advance(10 * time.Second)
					b.join(first, off)
					settle("the restart", first, off, late)
				}

				// A new host logs nothing about the past. The host that was off keeps the departed one's oplog for a
				// day, and would be the only source of that news, so it is stopped again.
				off.stop()
				last.join(first)
				settle("the last join", first, late, last)

				for b, want := range map[*box][]string{
					first:  {"joined last", "joined late", "joined leaver", "joined off", "left leaver"},
					off:    {"joined late", "joined leaver", "left leaver"},
					leaver: {"joined late"},
					late:   {"joined last", "left leaver"},
					last:   nil,
				} {
					b.quit()
					if got := slices.Sorted(slices.Values(logs[b].events)); !slices.Equal(got, want) {
						t.Errorf("%s has logged %q, want %q", b.name, got, want)
					}
				}
			})
		})
	}
}
