package statefile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// testDirs holds the directories of a host whose state file is opened repeatedly.
type testDirs struct {
	t          *testing.T
	state, run string
}

func newDirs(t *testing.T) *testDirs { return &testDirs{t, t.TempDir(), t.TempDir()} }

func (d *testDirs) open() *File {
	d.t.Helper()
	f, err := Open(d.state, d.run)
	if err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() { _ = f.Close() }) // most are closed by then
	return f
}

func (d *testDirs) mark() string { return filepath.Join(d.run, MarkName) }

func (d *testDirs) read(path string) []byte {
	d.t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		d.t.Fatal(err)
	}
	return b
}

func (d *testDirs) write(path string, b []byte) {
	d.t.Helper()
	if err := os.WriteFile(path, b, 0o600); err != nil {
		d.t.Fatal(err)
	}
}

// change writes to the state.
func change(t *testing.T, f *File, v string) {
	t.Helper()
	if err := f.Apply("x", map[string][]byte{"k": []byte(v)}, nil); err != nil {
		t.Fatal(err)
	}
}

// wantStaleness checks the reason why the state is possibly stale. An empty reason means that it is current.
func wantStaleness(t *testing.T, what string, f *File, want string) {
	t.Helper()
	if d, _ := f.Staleness(); (want == "" && d != "") || !strings.Contains(string(d), want) {
		t.Errorf("%s: in doubt by %q, want %q", what, d, want)
	}
}

// A mark vouches only for the state that it was written for.
func TestMark(t *testing.T) {
	d := newDirs(t)
	path := filepath.Join(d.state, Name)
	f := d.open()
	wantStaleness(t, "a new state", f, "new")
	change(t, f, "1")
	f.Close()

	f = d.open()
	wantStaleness(t, "nobody has confirmed it", f, "rebooted")
	f.Confirm()
	f.Close()

	f = d.open()
	wantStaleness(t, "it may not say what containers have", f, "rebooted")
	f.Confirm()
	f.Adopt()
	change(t, f, "2")
	old := d.read(path)
	f.Close()

	f = d.open()
	wantStaleness(t, "the state of a moment ago", f, "")
	if _, err := os.Stat(d.mark()); err == nil {
		t.Error("the mark of the last start proves on")
	}
	change(t, f, "3")
	f.Close()

	d.write(path, old)
	f = d.open()
	wantStaleness(t, "an older copy", f, "older copy")
	f.Confirm()
	f.Adopt()
	f.Close()

	fields := strings.Fields(string(d.read(d.mark())))
	name, seq, at, boot := fields[0], fields[1], fields[2], fields[3]
	for _, c := range []struct{ what, mark, want string }{
		{"long ago", name + " " + seq + " 0000000001 " + boot + "\n", "not running for a while"},
		{"a run directory that outlives a reboot", name + " " + seq + " " + at + " another-boot\n", "rebooted"},
		{"an empty mark", "", "rebooted"}, // killed between creating and writing it
		{"another file's mark", "0123 " + seq + " " + at + " " + boot + "\n", "another state file"},
	} {
		d.write(d.mark(), []byte(c.mark))
		f = d.open()
		wantStaleness(t, c.what, f, c.want)
		f.Confirm()
		f.Close()
	}
}

// If the first page is corrupt, it is impossible to tell whether it held the last change.
func TestCorruptFirstPage(t *testing.T) {
	d := newDirs(t)
	path := filepath.Join(d.state, Name)
	f := d.open()
	change(t, f, "1")
	f.Confirm()
	f.Adopt()
	f.Close()
	b := d.read(path)
	b[os.Getpagesize()+20] ^= 1
	d.write(path, b)

	for range 2 {
		f = d.open()
		wantStaleness(t, "a damaged first page", f, string(MayLack))
		f.Close()
	}
}

// A corrupt file is set aside.
func TestCorruptFileIsSetAside(t *testing.T) {
	d := newDirs(t)
	path := filepath.Join(d.state, Name)
	f := d.open()
	change(t, f, "1")
	f.Close()
	b := d.read(path)
	d.write(path, b[:len(b)/3])

	f = d.open()
	if !strings.Contains(f.Damaged, "was damaged") {
		t.Errorf("it is said that %q", f.Damaged)
	}
	wantStaleness(t, "instead of a damaged file", f, "new")
	if aside, _ := filepath.Glob(path + ".damaged-*"); len(aside) != 1 {
		t.Errorf("set aside: %v", aside)
	}
}

// A sleep is noticed once, even if the state is confirmed in the meantime. A host that has stayed awake reports no
// sleep, whether or not its state is possibly stale.
func TestSleepIsNoticedOnce(t *testing.T) {
	f := newDirs(t).open()
	clock := f.Clock()
	f.Clock = func() time.Duration { return clock }

	for range 3 {
		clock += MaxPause - time.Second
		f.Touch()
	}
	if f.Slept() {
		t.Error("awake and in doubt, it has slept")
	}
	wantStaleness(t, "awake", f, string(New))

	clock += 2 * MaxPause
	// This confirms only what was received before the sleep.
	f.Confirm()
	if !f.Slept() || f.Slept() {
		t.Error("the sleep is not noticed, or twice")
	}
	wantStaleness(t, "after the sleep", f, string(Asleep))

	f.Confirm()
	wantStaleness(t, "confirmed after the sleep", f, "")
	if f.Slept() {
		t.Error("the sleep is noticed once more")
	}
}

// A mark keeps contradicting an older copy until the containers' addresses are adopted, even if the host sleeps
// after the state was confirmed.
func TestContradictionOutlastsASleep(t *testing.T) {
	d := newDirs(t)
	path := filepath.Join(d.state, Name)
	f := d.open()
	f.Confirm()
	f.Adopt()
	old := d.read(path)
	change(t, f, "1")
	f.Close()

	d.write(path, old)
	f = d.open()
	wantStaleness(t, "an older copy", f, "older copy")

	f.Confirm()
	clock := f.Clock
	f.Clock = func() time.Duration { return clock() + 2*MaxPause }
	if !f.Slept() {
		t.Error("the sleep is not noticed")
	}
	f.Close()

	d.write(path, old)
	wantStaleness(t, "the same copy", d.open(), "older copy")
}

// A full run directory must not cost the mark for the rest of the router's life.
func TestMarkReturnsAfterFailedWrite(t *testing.T) {
	d := newDirs(t)
	f := d.open()
	f.Confirm()
	f.Adopt()

	// The next write of the mark fails, because its file is closed.
	if err := f.markFile.Close(); err != nil {
		t.Fatal(err)
	}
	change(t, f, "1")
	if _, err := os.Stat(d.mark()); !os.IsNotExist(err) {
		t.Fatalf("the outdated mark was not removed: %v", err)
	}

	change(t, f, "2")
	if err := f.Close(); err == nil {
		t.Error("Close does not report the failed write")
	}
	wantStaleness(t, "after a later write", d.open(), "")
}
