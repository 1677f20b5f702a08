package events

import (
	"cmp"
	"crypto/rand"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"weft/internal/event"
	"weft/internal/wait"
)

const (
	// maxEvents is the number of events at which the history is thinned. It fits into one answer.
	maxEvents = 2000
	// Thinning keeps this many events of each group.
	keptPerGroup = 600
	// Of those, one name gets only this many, so that a crash loop does not displace the rest.
	keptPerName = 50
	// maxText limits each text of an event, in bytes.
	maxText = 250
)

// entry is an event as its host stores and sends it. Seq must stay first, because restore finds an entry by it.
type entry struct {
	Seq     uint64    `json:"seq"` // rises with each event, but may be reused if the file loses its end
	Time    time.Time `json:"time"`
	Code    string    `json:"code"`
	Name    string    `json:"name,omitempty"`
	Detail  string    `json:"detail,omitempty"`
	Subject string    `json:"subject,omitempty"`
}

// Recorder holds this host's events.
type Recorder struct {
	path      string
	log       *slog.Logger
	runID     string // distinguishes this router from those before it
	loadedSeq uint64 // of the last event that the file had at the start
	wake      chan struct{}

	mu        sync.Mutex // guards the fields below
	entries   []entry    // oldest first; only appended to or replaced, so that a copy of the slice needs no lock
	seq       uint64     // of the last event
	written   int        // how many of the entries the file has; 0 makes the next write replace the file
	thinnings int        // how often entries has been replaced

	fileMu    sync.Mutex // held while the file is written; locked before mu
	discarded bool
}

// Logger returns a logger that writes to log, and with which package event records changes in r.
func (r *Recorder) Logger(log *slog.Logger) *slog.Logger {
	return slog.New(struct {
		slog.Handler
		event.Recorder
	}{log.Handler(), r})
}

// New returns a Recorder without events. Only [Recorder.Run] writes to the state directory.
func New(stateDir string, log *slog.Logger) *Recorder {
	return &Recorder{
		path:  filepath.Join(stateDir, File),
		log:   log,
		runID: rand.Text()[:8],
		wake:  make(chan struct{}, 1),
	}
}

// Record implements [event.Recorder].
func (r *Recorder) Record(c event.Change) {
	e := entry{Code: c.Code, Name: shorten(c.Name), Detail: shorten(c.Detail), Subject: shorten(c.Subject)}

	r.mu.Lock()
	defer r.mu.Unlock()
	if c.After != nil && !r.reversesLocked(e, c.After) {
		return
	}

	r.seq++
	e.Seq, e.Time = r.seq, time.Now()
	r.entries = append(r.entries, e)
	r.thinIfFullLocked()
	wait.Signal(r.wake)
}

// reversesLocked reports whether the subject of e, or else its name, has had an event with one of the codes since its
// last event like e.
func (r *Recorder) reversesLocked(e entry, codes []string) bool {
	for _, earlier := range slices.Backward(r.entries) {
		isSame := earlier.Subject == e.Subject && (e.Subject != "" || earlier.Name == e.Name)
		if isSame && (earlier.Code == e.Code || slices.Contains(codes, earlier.Code)) {
			return earlier.Code != e.Code
		}
	}
	return false
}

// Unreversed returns the sorted names that have had an event with the code, and none with the code reversal since.
func (r *Recorder) Unreversed(code, reversal string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()

	names := map[string]bool{}
	for _, e := range r.entries {
		switch e.Code {
		case code:
			names[e.Name] = true
		case reversal:
			delete(names, e.Name)
		}
	}
	return slices.Sorted(maps.Keys(names))
}

func (r *Recorder) thinIfFullLocked() {
	if len(r.entries) >= maxEvents {
		r.entries, r.written = thin(r.entries, keptPerGroup, keptPerName), 0
		r.thinnings++
	}
}

// A group is a kind of events that thinning counts separately, so that no number of short jobs displaces the events of
// another container, a change of rules or the failure of a host.
type group int

const (
	aboutMesh group = iota
	aboutContainer
	aboutRemovedContainer
)

// thin returns a copy with the latest entries of each group and name.
func thin(entries []entry, perGroup, perName int) (kept []entry) {
	type nameInGroup struct {
		group group
		name  string
	}
	byGroup, byName := map[group]int{}, map[nameInGroup]int{}
	latestCode := map[string]string{} // by container name

	for _, e := range slices.Backward(entries) {
		key := nameInGroup{aboutMesh, e.Name}
		if strings.HasPrefix(e.Code, "container-") {
			latestCode[e.Name] = cmp.Or(latestCode[e.Name], e.Code)
			key.group = aboutContainer
			if latestCode[e.Name] == event.ContainerRemove {
				key.group = aboutRemovedContainer
			}
		}

		if byGroup[key.group] < perGroup && byName[key] < perName {
			byGroup[key.group]++
			byName[key]++
			kept = append(kept, e)
		}
	}
	slices.Reverse(kept)
	return kept
}

func shorten(text string) string {
	if len(text) > maxText {
		return strings.ToValidUTF8(text[:maxText], "") + "…"
	}
	return text
}
