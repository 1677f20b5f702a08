package statedb

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// writes is the number of commits that the child process attempts.
const writes = 4

// TestMain also serves as the child process whose syncs fail. The child prints the outcome of each commit.
func TestMain(m *testing.M) {
	path := os.Getenv("STATEDB_CHILD")
	if path == "" {
		os.Exit(m.Run())
	}

	// strace counts each thread's calls separately.
	runtime.LockOSThread()
	db, err := Open(path)
	if err != nil {
		fmt.Println("not opened:", strings.Contains(err.Error(), "sync the last change"))
		if IsDamaged(err) {
			fmt.Println("damaged")
		}
		os.Exit(0)
	}

	lost := make(chan error, 1)
	go func() { lost <- db.Watch(context.Background()) }()
	for i := range writes {
		err := db.Apply("a", map[string][]byte{fmt.Sprintf("k%d", i): []byte("v")}, nil)
		switch {
		case err == nil:
			fmt.Println("made")
		case errors.Is(err, ErrUncertain):
			fmt.Println("uncertain")
		default:
			fmt.Println("failed")
		}
		if i == writes-1 && errors.Is(err, ErrUncertain) {
			fmt.Println("given up:", errors.Is(<-lost, syscall.EIO))
		}
	}
}

// Whichever sync fails, the reported outcome of a commit matches what the reopened file contains.
func TestCommitOutcomeWhenSyncFails(t *testing.T) {
	netlab.Require(t, "strace")
	const made, failed, uncertain, given = "made\n", "failed\n", "uncertain\n", "given up: true\n"
	for _, c := range []struct{ name, inject, want string }{
		{"none", "fdatasync:error=EIO:when=100", made + made + made + made},
		{"data", "fdatasync:error=EIO:when=3", made + failed + made + made},
		{"meta", "fdatasync:error=EIO:when=4", made + made + made + made},
		{"meta, each time", "fdatasync:error=EIO:when=2+2", made + made + made + made},
		{"all", "fdatasync:error=EIO", failed + failed + failed + failed},
		// The third fsync is the one for a rewritten meta page.
		{"meta, and its rewrite", "fdatasync:error=EIO:when=4 fsync:error=EIO:when=3", made + uncertain + uncertain + uncertain + given},
		{"data, which needs no rewrite", "fdatasync:error=EIO:when=3 fsync:error=EIO:when=3+", made + failed + made + made},
		{"meta, which cannot be rewritten", "fdatasync:error=EIO:when=2 pwrite64:error=EIO:when=5", uncertain + uncertain + uncertain + uncertain + given},
		{"during Open", "fsync:error=EIO:when=1", "not opened: true\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "state.db")
			db, err := Open(path)
			if err != nil {
				t.Fatal(err)
			}
			for range 3 {
				if err := db.Apply("a", map[string][]byte{"before": []byte("v")}, nil); err != nil {
					t.Fatal(err)
				}
			}
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}

			args := []string{"-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync,pwrite64"}
			for i := range strings.FieldsSeq(c.inject) {
				args = append(args, "-e", "inject="+i)
			}
			child := exec.CommandContext(t.Context(), "strace", append(args, os.Args[0])...)
			child.Env = append(os.Environ(), "STATEDB_CHILD="+path)
			var stderr bytes.Buffer
			child.Stderr = &stderr
			out, err := child.Output()
			if err != nil || string(out) != c.want {
				t.Fatalf("%v, got\n%swant\n%s%s", err, out, c.want, stderr.String())
			}

			if db, err = Open(path); err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			got, err := db.Load("a")
			if err != nil {
				t.Fatal(err)
			}
			if got["before"] == nil {
				t.Error("earlier data is lost")
			}

			first := true
			for i, line := range strings.Split(strings.TrimSpace(string(out)), "\n") {
				there := got[fmt.Sprintf("k%d", i)] != nil
				switch line + "\n" {
				case made:
					if !there {
						t.Errorf("commit %d succeeded but is missing", i)
					}
				case uncertain: // the first uncertain commit may or may not be present
					if there && !first {
						t.Errorf("commit %d was applied after the database had given up", i)
					}
					first = false
				default:
					if there {
						t.Errorf("commit %d failed but is present", i)
					}
				}
			}

			if err := db.Apply("a", map[string][]byte{"after": []byte("v")}, nil); err != nil {
				t.Errorf("the reopened database refuses commits: %v", err)
			}
		})
	}
}

// A read error does not count as corruption, because the next read may succeed.
func TestReadErrorIsNotCorruption(t *testing.T) {
	netlab.Require(t, "strace")
	path := filepath.Join(t.TempDir(), "state.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(db.Apply("a", map[string][]byte{"k": []byte("v")}, nil), db.Close()); err != nil {
		t.Fatal(err)
	}

	child := exec.CommandContext(t.Context(), "strace", "-f", "-o", "/dev/null", "-P", path, "-e", "inject=read:error=EIO", os.Args[0])
	child.Env = append(os.Environ(), "STATEDB_CHILD="+path)
	if out, err := child.Output(); err != nil || string(out) != "not opened: false\n" {
		t.Errorf("the child returned %v, want a read error that is not reported as corruption; output:\n%s", err, out)
	}
}

// Open rewrites what it finds once, unchanged, because data that is visible in the file may not have reached the
// disk.
func TestOpenRewritesLastCommit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	for range 2 {
		db, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := db.Apply("a", map[string][]byte{"x": []byte("1")}, nil); err != nil {
			t.Fatal(err)
		}
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
		before, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		then := time.Now().Add(-time.Hour)
		if err := os.Chtimes(path, then, then); err != nil {
			t.Fatal(err)
		}

		if db, err = Open(path); err != nil {
			t.Fatal(err)
		}
		after, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		fi, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if !fi.ModTime().After(then.Add(time.Minute)) {
			t.Error("nothing was written")
		}
		if !bytes.Equal(before, after) {
			t.Error("Open changed the file's contents")
		}
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
