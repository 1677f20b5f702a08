package statefile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// testDirs are the directories of a host, whose state file is opened again and again.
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

// change changes the state.
func change(t *testing.T, f *File, v string) {
	t.Helper()
	if err := f.Apply("x", map[string][]byte{"k": []byte(v)}, nil); err != nil {
		t.Fatal(err)
	}
}

// wantDoubt checks why a state is in doubt; empty: it is not.
func wantDoubt(t *testing.T, what string, f *File, want string) {
	t.Helper()
	if d, _ := f.Doubt(); want == "" && d != "" || !strings.Contains(string(d), want) {
		t.Errorf("%s: in doubt by %q, want %q", what, d, want)
	}
}

// A mark proves the state that it was written for, and no other.
func TestMark(t *testing.T) {
	d := newDirs(t)
	path := filepath.Join(d.state, Name)
	f := d.open()
	wantDoubt(t, "a new state", f, "new")
	change(t, f, "1")
	f.Close()
	f = d.open()
	wantDoubt(t, "nobody has confirmed it", f, "rebooted")
	f.Confirm()
	f.Close()
	f = d.open()
	wantDoubt(t, "it may not say what containers have", f, "rebooted")
	f.Confirm()
	f.Adopt()
	change(t, f, "2")
	old := d.read(path)
	f.Close()
	f = d.open()
	wantDoubt(t, "the state of a moment ago", f, "")
	if _, err := os.Stat(d.mark()); err == nil {
		t.Error("the mark of the last start proves on")
	}
	change(t, f, "3")
	f.Close()
	d.write(path, old)
	f = d.open()
	wantDoubt(t, "an older copy", f, "older copy")
	f.Confirm()
	f.Adopt()
	f.Close()

	fields := strings.Fields(string(d.read(d.mark())))
	name, seq, at, boot := fields[0], fields[1], fields[2], fields[3]
	for _, c := range []struct{ what, mark, want string }{
		{"long ago", name + " " + seq + " 0000000001 " + boot + "\n", "not running for a while"},
		{"a run directory that outlives a reboot", name + " " + seq + " " + at + " another-boot\n", "rebooted"},
		{"an empty mark", "", "rebooted"}, // killed between making and writing it
		{"another file's mark", "0123 " + seq + " " + at + " " + boot + "\n", "another state file"},
	} {
		d.write(d.mark(), []byte(c.mark))
		f = d.open()
		wantDoubt(t, c.what, f, c.want)
		f.Confirm()
		f.Close()
	}
}

// Of a damaged first page, nobody can tell whether it had the last change.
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
		wantDoubt(t, "a damaged first page", f, string(MayLack))
		f.Close()
	}
}

// A damaged file is set aside.
func TestCorruptFileIsSetAside(t *testing.T) {
	d := newDirs(t)
	path := filepath.Join(d.state, Name)
	f := d.open()
	change(t, f, "1")
	f.Close()
	b := d.read(path)
	d.write(path, b[:len(b)/3])
	if f = d.open(); !strings.Contains(f.Damaged, "was damaged") {
		t.Errorf("it is said that %q", f.Damaged)
	}
	wantDoubt(t, "instead of a damaged file", f, "new")
	if aside, _ := filepath.Glob(path + ".damaged-*"); len(aside) != 1 {
		t.Errorf("set aside: %v", aside)
	}
}

// A sleep is noticed once, whoever confirms the state meanwhile; a host that is awake has not
// slept, in doubt or not.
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
	wantDoubt(t, "awake", f, string(New))
	clock += 2 * MaxPause
	f.Confirm() // for what was heard before
	if !f.Slept() || f.Slept() {
		t.Error("the sleep is not noticed, or twice")
	}
	wantDoubt(t, "after the sleep", f, string(Asleep))
	f.Confirm()
	wantDoubt(t, "confirmed after the sleep", f, "")
	if f.Slept() {
		t.Error("the sleep is noticed once more")
	}
}

// The mark that contradicts an older copy does so until what containers have is adopted, also if
// the host sleeps when the state was confirmed already.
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
	wantDoubt(t, "an older copy", f, "older copy")
	f.Confirm()
	clock := f.Clock
	f.Clock = func() time.Duration { return clock() + 2*MaxPause }
	if !f.Slept() {
		t.Error("the sleep is not noticed")
	}
	f.Close()
	d.write(path, old)
	wantDoubt(t, "the same copy", d.open(), "older copy")
}
