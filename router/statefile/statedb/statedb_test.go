package statedb

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestChangesSurviveReopen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Apply("a", map[string][]byte{"x": []byte("1"), "y": []byte("2")}, nil); err != nil {
		t.Fatal(err)
	}
	if err := db.Apply("a", map[string][]byte{"z": []byte("3")}, []string{"x", "never"}); err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}

	db, err = Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	t.Run("changed bucket", func(t *testing.T) {
		got, err := db.Load("a")
		if err != nil {
			t.Fatal(err)
		}
		if len(got) != 2 {
			t.Errorf("Load = %q, want two keys", got)
		}
		if actual := string(got["y"]); actual != "2" {
			t.Errorf("y = %q, want \"2\"", actual)
		}
		if actual := string(got["z"]); actual != "3" {
			t.Errorf("z = %q, want \"3\"", actual)
		}
	})

	t.Run("unknown bucket", func(t *testing.T) {
		got, err := db.Load("never written")
		if err != nil {
			t.Fatal(err)
		}
		if len(got) != 0 {
			t.Errorf("Load = %q, want no keys", got)
		}
	})

	t.Run("file mode", func(t *testing.T) {
		fi, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if fi.Mode().Perm() != 0o600 {
			t.Fatalf("file mode = %v, want 0600", fi.Mode())
		}
	})
}

func TestSecondOpenIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := Open(path); !errors.Is(err, ErrLocked) {
		t.Fatalf("second Open = %v, want ErrLocked", err)
	}
}

func TestOpenRestrictsFileMode(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	db.Close()
	if fi, _ := os.Stat(path); fi.Mode().Perm() != 0o600 {
		t.Errorf("mode of a new file = %v, want 0600", fi.Mode())
	}

	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	db, err = Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if fi, _ := os.Stat(path); fi.Mode().Perm() != 0o600 {
		t.Fatalf("file mode = %v, want 0600", fi.Mode())
	}
}
