package events

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
)

// File is the name of the file in the state directory. A rewrite briefly creates File + ".new".
const File = "events.jsonl"

// maxFileBytes limits what is read of the file. It is four times the size of maxEvents long events.
const maxFileBytes = 8 << 20

// Load reads the file, if there is one. Call it before any event is recorded, or the file will be replaced.
func (r *Recorder) Load() {
	f, err := os.Open(r.path)
	if err != nil {
		return
	}
	defer f.Close()

	// After an error, what has been read still counts.
	content, _ := io.ReadAll(io.LimitReader(f, maxFileBytes))
	r.restore(content)
}

// restore takes the events from a file's content.
func (r *Recorder) restore(content []byte) {
	// Only an intact file can be appended to.
	isIntact := bytes.HasSuffix(content, []byte("\n"))
	for line := range bytes.Lines(content) {
		var e entry
		// A torn write can leave zeros or half a line before an event. No text looks like an event's start, because
		// its quotes are escaped.
		start := max(0, bytes.LastIndex(line, []byte(`{"seq":`)))
		err := json.Unmarshal(line[start:], &e)
		e.Time = e.Time.UTC()

		// An absurd time could not be encoded again, and an absurd number would overflow.
		if err != nil || e.Code == "" || e.Time.Year() < 1900 || e.Time.Year() > 9000 || e.Seq > 1<<53 {
			isIntact = false
			continue
		}
		r.entries, r.seq = append(r.entries, e), e.Seq
	}

	r.loadedSeq = r.seq
	if isIntact {
		r.written = len(r.entries)
	}
	r.thinIfFullLocked()
}

// Run writes new events to the file until ctx is canceled. After a failure, the next event causes another attempt.
func (r *Recorder) Run(ctx context.Context) error {
	hasWarned := false
	for {
		select {
		case <-ctx.Done():
		case <-r.wake:
		}

		// The last write must begin after the cancellation.
		isLast := ctx.Err() != nil
		if err := r.flush(); err != nil && !hasWarned {
			r.log.Warn("cannot store events, so `weft events` may lack some after a restart", "err", err)
			hasWarned = true
		}
		if isLast {
			return nil
		}
	}
}

// flush appends the events that the file lacks, or replaces the file.
func (r *Recorder) flush() error {
	r.fileMu.Lock()
	defer r.fileMu.Unlock()

	r.mu.Lock()
	entries, written, thinnings := r.entries, r.written, r.thinnings
	r.mu.Unlock()
	if r.discarded || written == len(entries) {
		return nil
	}

	// The append fails if the file has been deleted, and may leave half a line.
	var err error
	if written == 0 || write(r.path, os.O_APPEND, entries[written:]) != nil {
		if err = write(r.path+".new", os.O_CREATE|os.O_TRUNC, entries); err == nil {
			err = os.Rename(r.path+".new", r.path)
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.written = 0
	if err == nil && thinnings == r.thinnings {
		r.written = len(entries)
	}
	return err
}

// write writes entries to a file that it opens with flag.
func write(path string, flag int, entries []entry) error {
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	for _, e := range entries {
		// Only a year beyond 9999 fails, and is left out.
		_ = encoder.Encode(e)
	}

	f, err := os.OpenFile(path, os.O_WRONLY|flag, 0o600)
	if err != nil {
		return err
	}
	_, err = lines.WriteTo(f)
	return errors.Join(err, f.Close())
}

// Discard ends all writing, so that a reset can delete the file.
func (r *Recorder) Discard() {
	r.fileMu.Lock()
	defer r.fileMu.Unlock()
	r.discarded = true
}
