package statedb

import (
	"bytes"
	"fmt"
	"path/filepath"
	"testing"

	"weft/dev/testenv"
)

// names returns n values that resemble oplog entries, one name each, and one long value for all of a container's
// names, which looks like bbolt pages with a wrong length.
func names(n int) map[string][]byte {
	all := map[string][]byte{}
	for i := range n {
		all[fmt.Sprintf("%026d", i)] = fmt.Appendf(nil, "%0180d web%d.weft.local.", i, i)
	}
	all["long"] = bytes.Repeat([]byte{2}, 64*min(n, 10_000))
	return all
}

// A file of any size reopens with everything that was stored, and also after most of it has been deleted.
//
//weft:stage no-race
func TestReopenAtAllSizes(t *testing.T) {
	testenv.Slow(t)
	for _, n := range []int{10, 100, 1_000, 10_000, 100_000} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "state.db")
			want := names(n)
			change := func(put map[string][]byte, del []string) {
				t.Helper()
				db, err := Open(path)
				if err != nil {
					t.Fatal(err)
				}
				defer db.Close()
				// This test is not about the disk.
				db.bolt.NoSync, db.bolt.NoGrowSync = true, true
				if err := db.Apply("log", put, del); err != nil {
					t.Fatal(err)
				}
			}

			check := func(when string) {
				t.Helper()
				db, err := Open(path)
				if err != nil {
					t.Fatalf("%s: Open failed: %v", when, err)
				}
				defer db.Close()
				got, err := db.Load("log")
				if err != nil || len(got) != len(want) {
					t.Fatalf("%s: %d of %d values are present, %v", when, len(got), len(want), err)
				}
				for k, v := range want {
					if !bytes.Equal(got[k], v) {
						t.Fatalf("%s: %s = %q, want %q", when, k, got[k], v)
					}
				}
			}

			change(want, nil)
			check("stored")

			var del []string
			for k := range want {
				if len(want)-len(del) > 5 {
					del = append(del, k)
				}
			}
			for _, k := range del {
				delete(want, k)
			}
			change(nil, del)
			check("most is deleted")

			want["new"] = bytes.Repeat([]byte{1}, 9000)
			change(map[string][]byte{"new": want["new"]}, nil)
			check("a value is added")
		})
	}
}
