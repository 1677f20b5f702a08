package events

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/internal/event"
)

// start returns the recorder of a new router.
func start(dir string) *Recorder {
	r := New(dir, slog.New(slog.DiscardHandler))
	r.Load()
	return r
}

// record records the start of some containers, and writes the file.
func record(t *testing.T, r *Recorder, names ...string) {
	t.Helper()
	for _, name := range names {
		r.Record(event.Of(event.ContainerStart, name, ""))
	}
	if err := r.flush(); err != nil {
		t.Fatal(err)
	}
}

func namesIn(r *Recorder) string {
	var names []string
	for _, e := range r.entries {
		names = append(names, e.Name)
	}
	return strings.Join(names, " ")
}

func TestOneCallLogsAndRecords(t *testing.T) {
	for level, wantLine := range map[slog.Level]bool{slog.LevelInfo: true, slog.LevelError: false} {
		var out bytes.Buffer
		r := start(t.TempDir())
		log := r.Logger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: level})))
		event.Of(event.ClientAdd, "laptop", "").Info(log, "client added", "key", "KEY")
		event.Change{}.Info(log, "nothing has changed")

		if namesIn(r) != "laptop" || strings.Contains(fmt.Sprint(r.entries), "KEY") {
			t.Errorf("at %v, the events are %v", level, r.entries)
		}
		if strings.Contains(out.String(), "key=KEY") != wantLine {
			t.Errorf("at %v, the log is %q", level, &out)
		}
	}
}

func TestFileSurvivesDamage(t *testing.T) {
	for name, tt := range map[string]struct {
		damage func([]byte) []byte // nil deletes the file
		want   string
	}{
		"intact":           {func(b []byte) []byte { return b }, "a b c d"},
		"deleted":          {nil, "d"},
		"empty":            {func([]byte) []byte { return nil }, "d"},
		"half a line":      {func(b []byte) []byte { return b[:len(b)-9] }, "a b d"},
		"no final newline": {bytes.TrimSpace, "a b c d"},
		"zeros at the end": {func(b []byte) []byte { return append(b, 0, 0, 0) }, "a b c d"},
		"zeros in front":   {func(b []byte) []byte { return append([]byte{0, 0}, b...) }, "a b c d"},
		"a corrupt line":   {func(b []byte) []byte { return bytes.Replace(b, []byte(`"b"`), []byte("b"), 1) }, "a c d"},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, File)
		r := start(dir)
		record(t, r, "a")
		record(t, r, "b", "c")

		content, err := os.ReadFile(path)
		if err == nil && tt.damage == nil {
			err = os.Remove(path)
		} else if err == nil {
			err = os.WriteFile(path, tt.damage(content), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}

		record(t, start(dir), "d")
		if got := namesIn(start(dir)); got != tt.want {
			t.Errorf("%s: the file has %q, want %q", name, got, tt.want)
		}
	}
}

// The recorder does not notice damage to the file while it runs, and so appends to an unfinished line.
func TestGarbageCostsNoLaterEvent(t *testing.T) {
	for _, garbage := range []string{"garbage", `{"seq":2,"ti`, `{"seq":2,"ti` + "\x00\x00"} {
		dir := t.TempDir()
		r := start(dir)
		record(t, r, "a")

		content, err := os.ReadFile(r.path)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(r.path, append(content, garbage...), 0o600); err != nil {
			t.Fatal(err)
		}

		// A name must not pass for the start of an event.
		record(t, r, "b", `{"seq":`)
		if got := namesIn(start(dir)); got != `a b {"seq":` {
			t.Errorf("after %q, the file has %q", garbage, got)
		}
	}
}

func TestFailedWritesAreMadeUp(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	r := start(dir)
	r.Record(event.Of(event.ContainerStart, "a", ""))
	if r.flush() == nil {
		t.Fatal("the file was written without its directory")
	}

	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	record(t, r, "b")
	if err := os.Remove(r.path); err != nil {
		t.Fatal(err)
	}
	record(t, r, "c")
	if got := namesIn(start(dir)); got != "a b c" {
		t.Errorf("the file has %q", got)
	}
}

func TestResetLeavesNoFile(t *testing.T) {
	r := start(t.TempDir())
	r.Discard()
	record(t, r, "a")
	if _, err := os.Stat(r.path); err == nil {
		t.Error("the file was written after Discard")
	}
}

func TestRunWritesUntilItEnds(t *testing.T) {
	dir := t.TempDir()
	r := start(dir)
	r.Record(event.Of(event.ContainerStart, "a", ""))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.Run(ctx); err != nil || namesIn(start(dir)) != "a" {
		t.Errorf("Run returned %v, and the file has %q", err, namesIn(start(dir)))
	}
}

func TestLoopsDisplaceLittle(t *testing.T) {
	dir := t.TempDir()
	r := start(dir)
	r.Record(event.Of(event.RulesChange, "crashing", ""))
	record(t, r, "db")
	has := func(code, name string) bool {
		return slices.ContainsFunc(start(dir).entries, func(e entry) bool { return e.Code == code && e.Name == name })
	}

	for range 50 {
		record(t, r, slices.Repeat([]string{"crashing"}, 100)...)
	}
	if !has(event.ContainerStart, "db") || !has(event.ContainerStart, "crashing") {
		t.Error("a crash loop has displaced another container, or its own latest events")
	}

	// Compose removes a container to recreate it.
	r.Record(event.Of(event.ContainerRemove, "db", ""))
	record(t, r, "db")
	for i := range maxEvents {
		for _, code := range []string{event.ContainerStart, event.ContainerStop, event.ContainerRemove} {
			r.Record(event.Of(code, fmt.Sprint("removed", i), ""))
		}
	}
	record(t, r)
	if !has(event.ContainerRemove, "db") || !has(event.ContainerStart, fmt.Sprint("removed", maxEvents-1)) {
		t.Error("removed jobs have displaced another container, or their own latest events")
	}

	for i := range 2 * maxEvents {
		r.Record(event.Of(event.ContainerStart, fmt.Sprint("job", i), strings.Repeat("x", 5000)))
	}
	record(t, r, "last")
	if !has(event.RulesChange, "crashing") || !has(event.ContainerStart, "last") {
		t.Error("jobs have displaced a change of rules, or the latest event")
	}
	if info, err := os.Stat(r.path); err != nil || info.Size() > 400*maxEvents {
		t.Errorf("the file has grown to %v (%v)", info.Size(), err)
	}
}

// Every new router finds its peers alive, and its stopped containers stopped.
func TestRestartInventsNothing(t *testing.T) {
	dir := t.TempDir()
	restart := func() (codes []string) {
		r := start(dir)
		before := len(r.entries)
		r.Record(event.Change{Code: event.HostReturn, Name: "new name", Subject: "host 1", After: []string{event.HostFail}})
		r.Record(event.Change{Code: event.ContainerStop, Name: "db", After: []string{event.ContainerStart}})
		record(t, r)
		for _, e := range r.entries[before:] {
			codes = append(codes, e.Code)
		}
		return codes
	}

	r := start(dir)
	r.Record(event.Change{Code: event.HostFail, Subject: "host 2"})
	record(t, r, "web")
	if got := restart(); got != nil {
		t.Errorf("invented %v", got)
	}

	r = start(dir)
	r.Record(event.Change{Code: event.HostFail, Name: "old name", Subject: "host 1"})
	record(t, r, "db")
	if got := restart(); len(got) != 2 {
		t.Errorf("recorded %v, want the return and the stop", got)
	}
	if got := restart(); got != nil {
		t.Errorf("repeated %v", got)
	}
}

func TestCodesAreDocumented(t *testing.T) {
	source, err := os.ReadFile("../../internal/event/event.go")
	if err != nil {
		t.Fatal(err)
	}
	manual, err := os.ReadFile("../../docs/operations.md")
	if err != nil {
		t.Fatal(err)
	}

	codes := regexp.MustCompile(`= "([a-z]+-[a-z]+)"`).FindAllSubmatch(source, -1)
	if len(codes) == 0 {
		t.Fatal("found no codes")
	}
	for _, code := range codes {
		if !bytes.Contains(manual, fmt.Appendf(nil, "`%s`", code[1])) {
			t.Errorf("docs/operations.md lacks %s", code[1])
		}
	}
}

// Whatever the file has, the events can be sent, and a follower gets the next one exactly once.
func FuzzFile(f *testing.F) {
	const line = `{"seq":%s,"time":%q,"code":"host-fail","name":"host2"}` + "\n"
	f.Add(fmt.Appendf(nil, line+line, "9", "2027-01-02T03:04:05Z", "2", "0000-01-01T00:00:00+24:00"))
	f.Add(fmt.Appendf(nil, line, "18446744073709551615", "9999-12-31T23:59:59-01:00"))
	f.Add([]byte("\x00\x00{}\nnull\n{\"seq\":"))

	f.Fuzz(func(t *testing.T, content []byte) {
		r := New("", nil)
		r.restore(content)
		rows := r.answer(t.Context(), query{MaxAge: 1 << 62})
		if _, err := json.Marshal(rows); err != nil {
			t.Fatal(err)
		}

		r.Record(event.Of(event.ContainerStart, "new", ""))
		for _, want := range []int{1, 0} {
			rows = r.answer(t.Context(), query{Position: rows[0].Position, MaxAge: time.Hour})
			if len(rows)-1 != want {
				t.Fatalf("got %v, want %d events", rows[1:], want)
			}
		}
	})
}

func BenchmarkRecord(b *testing.B) {
	r := start(b.TempDir())
	for i := 0; b.Loop(); i++ {
		r.Record(event.Of(event.ContainerStart, fmt.Sprint("job", i), "10.32.0.1"))
	}
}
