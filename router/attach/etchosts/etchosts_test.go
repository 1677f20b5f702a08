package etchosts

import (
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestHostsFile(t *testing.T) {
	old := "127.0.0.1\tlocalhost\n172.17.0.2\tweb web.weft.local\n# a comment\n10.1.1.1\tother\n"
	got := withMeshEntries(old, "web", "weft.local", []netip.Addr{netip.MustParseAddr("10.32.0.1")})
	want := "10.32.0.1\tweb web.weft.local # weft\n127.0.0.1\tlocalhost\n# weft, while attached: 172.17.0.2\tweb web.weft.local\n# a comment\n10.1.1.1\tother\n"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if again := withMeshEntries(got, "web", "weft.local", []netip.Addr{netip.MustParseAddr("10.32.0.1")}); again != want {
		t.Errorf("a second rewrite returned\n%s\nwant\n%s", again, want)
	}
	if back := withMeshEntries(got, "web", "weft.local", nil); back != old {
		t.Errorf("detached, got\n%s\nwant\n%s", back, old)
	}
}

// A foreign line that ends in weft's marker is preserved, even if it is for the container's own name.
func TestHostsFileKeepsForeignMarkedLines(t *testing.T) {
	old := "10.1.1.1\tdb # weft\n10.1.1.2 web # weft\n# the addresses of web # weft\n"
	got := withMeshEntries(old, "web", "", []netip.Addr{netip.MustParseAddr("10.32.0.1")})
	if want := "10.32.0.1\tweb # weft\n10.1.1.1\tdb # weft\n" + disabledPrefix + "10.1.1.2 web # weft\n# the addresses of web # weft\n"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if back := withMeshEntries(got, "web", "", nil); back != old {
		t.Errorf("a round trip returned %q, want %q", back, old)
	}
}

// Names in comments are ignored.
func TestHostsFileComments(t *testing.T) {
	old := "10.1.1.1\tdb # backend of web\n# the web server\n127.0.0.1 localhost #web web\n"
	got := withMeshEntries(old+"172.17.0.2\tweb # as web was\n", "web", "", []netip.Addr{netip.MustParseAddr("10.32.0.1")})
	if want := "10.32.0.1\tweb # weft\n" + old + "# weft, while attached: 172.17.0.2\tweb # as web was\n"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// Root in a container can cheaply replace its hosts file with anything. Anything other than a regular file of normal
// size is skipped immediately.
func TestIrregularHostsFileIsSkipped(t *testing.T) {
	addrs := []netip.Addr{netip.MustParseAddr("10.32.0.1")}
	for _, tc := range []struct {
		what string
		at   func(path string) error
		want string // part of the error
	}{
		{"as large as may be", func(path string) error { return os.Truncate(path, MaxSize) }, ""},
		{"larger", func(path string) error { return os.Truncate(path, MaxSize+1) }, "larger than"},
		{"a directory", func(path string) error { os.Remove(path); return os.Mkdir(path, 0o755) }, "not a regular file"},
		{"a pipe", func(path string) error { os.Remove(path); return unix.Mkfifo(path, 0o644) }, "not a regular file"},
		{"a device without an end", func(path string) error { os.Remove(path); return os.Symlink("/dev/zero", path) }, "is a symbolic link"},
		{"a link to a file", func(path string) error {
			os.Rename(path, path+"2")
			return os.Symlink(path+"2", path)
		}, "is a symbolic link"},
	} {
		path := filepath.Join(t.TempDir(), "hosts")
		if err := os.WriteFile(path, []byte("172.17.0.2\tweb\n127.0.0.1\tlocalhost\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := tc.at(path); err != nil {
			t.Fatalf("%s: setup failed: %v", tc.what, err)
		}
		before, _ := os.Stat(path)

		done := make(chan error, 1)
		go func() { done <- Rewrite(path, "web", "", addrs) }()
		var err error
		select {
		case err = <-done:
		case <-time.After(30 * time.Second):
			t.Fatalf("%s: the call blocked", tc.what)
		}
		if tc.want != "" {
			after, _ := os.Stat(path)
			if err == nil || !strings.Contains(err.Error(), tc.want) || after.Size() != before.Size() {
				t.Errorf("%s: error %v, size %d before and %d after; want %q and the file unchanged",
					tc.what, err, before.Size(), after.Size(), tc.want)
			}
			continue
		}

		b, _ := os.ReadFile(path)
		if text := "10.32.0.1\tweb # weft\n" + disabledPrefix + "172.17.0.2\tweb\n127.0.0.1\tlocalhost\n"; err != nil || !strings.HasPrefix(string(b), text) {
			t.Errorf("%s: hosts file = %.100q, %v; want it to start with %q", tc.what, b, err, text)
		}
	}
}

// An endless file is read only up to a limit.
func TestHostsFileIsReadToALimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "hosts")
	if err := os.WriteFile(path, make([]byte, 2*MaxSize), 0o644); err != nil {
		t.Fatal(err)
	}
	f, err := openHosts(path, os.O_RDONLY)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	_, err = readLimited(f)
	if read, _ := f.Seek(0, io.SeekCurrent); err == nil || read > MaxSize+1 {
		t.Errorf("read %d bytes, error %v; want an error after at most %d", read, err, MaxSize+1)
	}
}

// hostsModel is a file on a disk that may be full. A reader may see it after any step.
type hostsModel struct {
	text string
	room int // maximum size of the file
	read func(text string)
}

func (m *hostsModel) WriteAt(b []byte, off int64) (n int, err error) {
	n = min(len(b), m.room-int(off))
	if n < len(b) {
		err = unix.ENOSPC
	}
	end := min(len(m.text), int(off)+n)
	m.text = m.text[:off] + string(b[:n]) + m.text[end:]
	if err == nil {
		m.read(m.text)
	}
	return n, err
}

func (m *hostsModel) Truncate(size int64) error {
	m.text = m.text[:size]
	m.read(m.text)
	return nil
}

// At every moment, a hosts file has either its old or its new content, apart from empty lines. If the disk is
// full, it stays unchanged.
func TestHostsFileIsNeverEmpty(t *testing.T) {
	engines := "127.0.0.1\tlocalhost\n172.17.0.2\tweb\n"
	ours := withMeshEntries(engines, "web", "", []netip.Addr{netip.MustParseAddr("10.32.0.1")})
	for _, tc := range []struct {
		old, text string
		room      int
		want      error
	}{
		{engines, ours, 1 << 20, nil},
		{ours, engines, 1 << 20, nil},
		{ours, engines, len(ours), nil},
		{engines, ours, len(engines) + 8, unix.ENOSPC},
	} {
		f := &hostsModel{
			text: tc.old,
			room: tc.room,
			read: func(text string) {
				if short := strings.TrimRight(text, "\n") + "\n"; short != engines && short != ours {
					t.Errorf("during the change from %q to %q, a reader saw %q", tc.old, tc.text, text)
				}
			},
		}
		end := tc.text
		if tc.want != nil {
			end = tc.old
		}

		if err := overwrite(f, tc.old, tc.text); !errors.Is(err, tc.want) || f.text != end {
			t.Errorf("overwrite from %q to %q = %v, leaving %q; want %v, %q", tc.old, tc.text, err, f.text, tc.want, end)
		}
	}
}

func TestHostLines(t *testing.T) {
	got, err := Lines([]string{"db:10.32.3.7", "db6=[fd00::7]", "db7:fd00::7"})
	if want := "10.32.3.7\tdb,fd00::7\tdb6,fd00::7\tdb7"; err != nil || strings.Join(got, ",") != want {
		t.Errorf("entries = %q, %v; want %q", got, err, want)
	}

	for _, bad := range []string{"", "db", "db:", ":10.32.3.7", "db:10.32.3", "db web:10.32.3.7", "#:10.32.3.7", "10.32.3.7 db", "db:fe80::1%eth0", "db:10.32.3.7\n"} {
		if got, err := Lines([]string{bad}); err == nil && !strings.HasSuffix(bad, "\n") {
			t.Errorf("Lines(%q) = %q, want an error", bad, got)
		}
	}

	const engines = "127.0.0.1\tlocalhost\n172.17.0.2\tweb\n"
	addrs := []netip.Addr{netip.MustParseAddr("10.32.0.1")}
	with := withMeshEntries(engines, "web", "", addrs, "10.32.3.7\tdb")
	if !strings.Contains(with, "\n10.32.3.7\tdb "+addHostMark+"\n") || withMeshEntries(with, "web", "", nil) != engines {
		t.Errorf("want an entry for db that a detach removes again in the hosts file:\n%s", with)
	}
}
