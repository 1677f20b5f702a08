package statedb

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"weft/dev/testenv"
)

// A file with a flipped bit or a truncated end is read as it was written, is read as it was one commit earlier and
// reported as such, or is refused. It never yields other data, and never crashes the program.
//
//weft:stage no-race
func TestCorruptFileNeverYieldsWrongData(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	path := filepath.Join(dir, "state.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}

	want := map[string][]byte{}
	for i := range 400 {
		want[fmt.Sprintf("key%03d", i)] = []byte(fmt.Sprintf("value %d of some length, so that there are several pages", i))
	}
	// This test is not about the disk.
	db.bolt.NoSync = true
	for k, v := range want {
		if err := db.Apply("a", map[string][]byte{k: []byte("earlier")}, nil); err != nil {
			t.Fatal(err)
		}
		if err := db.Apply("a", map[string][]byte{k: v}, []string{"no such key"}); err != nil {
			t.Fatal(err)
		}
	}
	seq, err := db.Sequence()
	if err != nil || seq < 800 {
		t.Fatalf("Sequence = %d, %v; want at least 800", seq, err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	// Flip each bit of the two meta pages, which identify the last commit.
	for page := range 2 {
		for bit := range 64 * 8 {
			at := page*os.Getpagesize() + 16 + bit/8
			bad := append([]byte(nil), good...)
			bad[at] ^= 1 << (bit % 8)
			p := filepath.Join(dir, "bad.db")
			if err := os.WriteFile(p, bad, 0o600); err != nil {
				t.Fatal(err)
			}

			db, err := Open(p)
			if err != nil {
				if !IsDamaged(err) {
					t.Fatalf("corrupt byte %d: Open = %v, want an error for which IsDamaged holds", at, err)
				}
				continue
			}
			if !db.MayLack() {
				t.Fatalf("byte %d: the possible loss is not reported", at)
			}
			if got, err := db.Sequence(); err != nil || (got != seq && got != seq-1) {
				t.Fatalf("byte %d: sequence %d of %d, %v", at, got, seq, err)
			}
			db.Close()
		}
	}

	rng := rand.New(rand.NewPCG(4, 2))
	refused, read := 0, 0
	for i := range 300 {
		bad := append([]byte(nil), good...)
		if i%3 == 0 {
			bad = bad[:rng.IntN(len(bad))]
		} else {
			bad[rng.IntN(len(bad))] ^= 1 << rng.IntN(8)
		}
		p := filepath.Join(dir, fmt.Sprintf("bad%d.db", i))
		if err := os.WriteFile(p, bad, 0o600); err != nil {
			t.Fatal(err)
		}

		db, err := Open(p)
		if err != nil {
			if !IsDamaged(err) {
				t.Errorf("corruption %d: Open = %v, want an error for which IsDamaged holds", i, err)
			}
			refused++
			continue
		}
		got, err := db.Load("a")
		if err != nil {
			t.Fatal(err)
		}
		if len(bad) > 0 && !db.MayLack() {
			read++
			for k, v := range want {
				if string(got[k]) != string(v) {
					t.Fatalf("corruption %d: %s = %q, want %q", i, k, got[k], v)
				}
			}
			if err := db.Apply("b", map[string][]byte{"x": []byte("y")}, nil); err != nil {
				t.Fatal(err)
			}
		}
		db.Close()
	}

	t.Logf("%d refused, %d read intact", refused, read)
	if refused == 0 || read == 0 {
		t.Error("want both refused and intact files")
	}
}

// No corrupt page header and no corrupt link between pages makes bbolt panic or loop forever.
//
//weft:stage no-race
func TestCorruptPagesDoNotCrash(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	path, bad := filepath.Join(dir, "state.db"), filepath.Join(dir, "bad.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	want := names(60)
	for range 2 {
		if err := db.Apply("a", want, nil); err != nil {
			t.Fatal(err)
		}
	}
	size := db.bolt.Info().PageSize
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	try := func(what string, at int, change func(b []byte)) {
		t.Helper()
		b := bytes.Clone(good)
		change(b[at:])
		// The file is replaced, because one that made bbolt panic stays open.
		_ = os.Remove(bad)
		if err := os.WriteFile(bad, b, 0o600); err != nil {
			t.Fatal(err)
		}

		if err := verify(bad); err != nil {
			if !IsDamaged(err) {
				t.Fatalf("%s: verify = %v, want an error for which IsDamaged holds", what, err)
			}
			return
		}

		db, err := openWritable(bad)
		if err != nil {
			if !IsDamaged(err) {
				t.Fatalf("%s: openWritable = %v, want an error for which IsDamaged holds", what, err)
			}
			return
		}
		defer db.Close()
		got, err := db.Load("a")
		if err != nil || !maps.EqualFunc(got, want, bytes.Equal) {
			t.Fatalf("%s: Load returned wrong data or the error %v", what, err)
		}

		db.bolt.NoSync, db.bolt.NoGrowSync = true, true
		if err := db.Apply("a", want, nil); err != nil {
			t.Errorf("%s: Apply failed: %v", what, err)
		}
	}

	for page := 2; page < len(good)/size; page++ {
		for bit := range 16 * 8 {
			try(fmt.Sprintf("bit %d of page %d", bit, page), page*size, func(b []byte) { b[bit/8] ^= 1 << (bit % 8) })
		}

		// Only a branch page has links to other pages.
		if good[page*size+8] != 1 {
			continue
		}
		for to := range len(good) / size {
			try(fmt.Sprintf("page %d points to %d", page, to), page*size+16+8, func(b []byte) { b[0] = byte(to) })
		}
	}
}
