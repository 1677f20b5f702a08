package statefile

import (
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A completed wait counts for the next router, but confirms nothing.
func TestRecordedWait(t *testing.T) {
	// edit changes a field of the record.
	edit := func(field int, value string) func(*testDirs, *File, []byte) {
		return func(d *testDirs, _ *File, _ []byte) {
			fields := strings.Fields(string(d.read(d.mark() + waitedSuffix)))
			fields[field] = value
			d.write(d.mark()+waitedSuffix, []byte(strings.Join(fields, " ")))
		}
	}

	for name, c := range map[string]struct {
		meanwhile func(d *testDirs, f *File, backup []byte)
		counts    bool
	}{
		"a restart":          {func(*testDirs, *File, []byte) {}, true},
		"a later change":     {func(_ *testDirs, f *File, _ []byte) { change(t, f, "2") }, true},
		"another state file": {edit(0, "other"), false},
		"a long pause":       {edit(2, "-100"), false},
		"a reboot":           {edit(3, "other"), false},
		"a stop": {func(_ *testDirs, f *File, _ []byte) {
			f.ForgetWait()
			f.RecordWait()
		}, false},
		"a suspension": {func(_ *testDirs, f *File, _ []byte) {
			clock := f.Clock
			f.Clock = func() time.Duration { return clock() + 2*MaxPause }
			f.Slept()
			f.Clock = clock
			f.Touch()
		}, false},
		"a confirmation without a mark": {func(_ *testDirs, f *File, _ []byte) { f.Confirm() }, false},
		"an older copy": {func(d *testDirs, f *File, backup []byte) {
			change(t, f, "2")
			f.Close()
			d.write(filepath.Join(d.state, Name), backup)
		}, false},
		"a router that has not recorded it again": {func(d *testDirs, f *File, _ []byte) {
			f.Close()
			d.open().Close()
		}, false},
	} {
		d := newDirs(t)
		d.open().Close()
		f := d.open()
		backup := d.read(filepath.Join(d.state, Name))
		f.RecordWait()

		c.meanwhile(d, f, backup)
		f.Close()
		staleness, since := d.open().Staleness()
		if staleness != Rebooted || since.IsZero() != c.counts {
			t.Errorf("after %s, the doubt is %q since %v", name, staleness, since)
		}
	}
}

func TestWaitCountsOnlyAfterAnAbsence(t *testing.T) {
	d := newDirs(t)
	waits := func(what string, f *File) {
		f.RecordWait()
		f.Close()
		f = d.open()
		defer f.Close()
		if _, since := f.Staleness(); since.IsZero() {
			t.Errorf("%s: the next router does not wait", what)
		}
	}

	waits("a new state file", d.open())
	d.write(d.mark(), []byte("other 0 0 "+bootID()))
	waits("a contradiction", d.open())
}
