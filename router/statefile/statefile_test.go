package statefile

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"weft/internal/shell"
)

// The command in the hint restores a file that was set aside. If the file was intact after all, it is restored
// completely. Otherwise the readable part is restored, and is treated as possibly stale.
func TestRestore(t *testing.T) {
	for _, c := range []struct {
		name  string
		harm  func([]byte) []byte
		whole bool
		lost  string
	}{
		{"good", func(b []byte) []byte { return b }, true, ""},
		{"a flipped bit", func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("value of a"), []byte("value of e")) }, false, ""},
		{"an end cut off", func(b []byte) []byte { return b[:len(b)/2] }, false, "long"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, run := t.TempDir(), t.TempDir()
			path := filepath.Join(dir, Name)
			db, _, err := openDB(path)
			if err != nil {
				t.Fatal(err)
			}
			want := map[string]map[string][]byte{
				"long": {"k": bytes.Repeat([]byte{1, 0}, 10_000)},
				bucket: {keyName: []byte("name"), "a": []byte("value of a")},
			}
			for _, b := range []string{bucket, "long"} {
				if err := db.Apply(b, want[b], nil); err != nil {
					t.Fatal(err)
				}
			}
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}

			b, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			b = c.harm(b)
			if err := os.WriteFile(path, b, 0o600); err != nil {
				t.Fatal(err)
			}

			db, said, err := openDB(path)
			if err != nil || (said == "") != c.whole {
				t.Fatalf("%q, %v", said, err)
			}
			file := path
			if !c.whole {
				command := RestoreTip(dir)
				_, file, _ = strings.Cut(command, "weft restore ")
				if !strings.Contains(said, filepath.Base(file)) {
					t.Fatalf("%q names another file than %q", said, command)
				}
			}
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}

			whole, err := Restore(file)
			if err != nil || whole != c.whole {
				t.Fatalf("whole: %v, %v", whole, err)
			}
			if db, said, err = openDB(path); err != nil || said != "" {
				t.Fatalf("%q, %v", said, err)
			}
			for bucket, kv := range want {
				got, err := db.Load(bucket)
				if err != nil {
					t.Fatal(err)
				}
				for k, v := range kv {
					if there := bytes.Equal(got[k], v) || string(got[k]) == "value of e"; there != (bucket != c.lost) {
						t.Errorf("%s of %s: there is %v", k, bucket, there)
					}
				}
			}
			if err := db.Close(); err != nil {
				t.Error(err)
			}

			f, err := Open(dir, run)
			if err != nil {
				t.Fatal(err)
			}
			if why, _ := f.Staleness(); (why == MayLack) == c.whole {
				t.Errorf("in doubt by %q", why)
			}
			if err := f.Close(); err != nil {
				t.Error(err)
			}

			if had, _ := filepath.Glob(path + ".replaced-*"); len(had) != 1 {
				t.Errorf("what was there before is lost: %q", had)
			}
			if c.whole {
				return
			}
			if still, err := os.ReadFile(file); err != nil || !bytes.Equal(still, b) {
				t.Errorf("the file is another: %v", err)
			}
		})
	}
}

func TestRestoreTipInAnyDirectory(t *testing.T) {
	for name, dir := range map[string]string{"plain": "weft", "brackets": "weft[1]", "backslash": `we\ft`} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), dir)
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			corrupt := filepath.Join(dir, Name+".damaged-1")
			if err := os.WriteFile(corrupt, nil, 0o600); err != nil {
				t.Fatal(err)
			}

			if got, want := RestoreTip(dir), "weft restore "+shell.Quote(corrupt); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}
