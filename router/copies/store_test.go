package copies

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"weft/api"
	"weft/docker"
	"weft/router/replicated"
)

func (h *testHost) storeRecords(encoded []byte) {
	if err := h.file.Apply(bucket, map[string][]byte{recordsKey: encoded}, nil); err != nil {
		h.t.Fatal(err)
	}
}

func TestPromotionSurvivesTheLossOfEitherFile(t *testing.T) {
	deleteRecordsFile := func(h *testHost) {
		if err := os.Remove(filepath.Join(h.dir, RecordsFile)); err != nil {
			t.Fatal(err)
		}
	}

	for title, lose := range map[string]func(h *testHost, backup []byte){
		"a lost state file":     func(h *testHost, _ []byte) { h.storeRecords([]byte{}) },
		"a restored state file": func(h *testHost, backup []byte) { h.storeRecords(backup) },
		"a lost RecordsFile":    func(h *testHost, _ []byte) { deleteRecordsFile(h) },
		"one after the other": func(h *testHost, backup []byte) {
			deleteRecordsFile(h)
			h.restartRouter()
			h.settle()
			h.storeRecords(backup)
		},
	} {
		t.Run(title, func(t *testing.T) {
			host1, host2 := newHosts(t)
			host1.has(db("one", ""))
			host2.promote("two")
			backup := host1.saved[recordsKey]
			host1.promote("three")

			lose(host1, backup)
			host1.restartRouter()
			host1.expectRoles("host1:home host2:superseded")
		})
	}
}

func TestUnreadableRecordsFile(t *testing.T) {
	for title, spoil := range map[string]func(path string) error{
		"truncated":   func(path string) error { return os.WriteFile(path, []byte(`[{"Serv`), 0o600) },
		"empty":       func(path string) error { return os.WriteFile(path, nil, 0o600) },
		"a directory": func(path string) error { return os.Mkdir(path, 0o700) },
	} {
		h, _ := newHosts(t)
		path := filepath.Join(h.dir, RecordsFile)
		if err := spoil(path); err != nil {
			t.Fatal(err)
		}
		_, err := New(new(replicated.Registry), h.opts)
		if text := api.Describe(err); !strings.Contains(text, RecordsFile) || !strings.Contains(text, "try: delete") {
			t.Errorf("%s: New = %q, want the file's name and a hint", title, text)
		}

		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		h.restartRouter()
	}
}

// The copies of release 0.17.0 count before Docker answers, and replace what was stored before a rollback.
func TestRecordsOfRelease017(t *testing.T) {
	host1, host2 := newHosts(t)
	host2.has(db("two", ""))
	host1.promote("before")
	host2.deleteAll()

	host1.storeRecords([]byte(`{
		"one":  {"Service": "shop/db", "Container": "one", "HasState": true},
		"web":  {"Service": "shop/web", "Container": "web"},
		"gone": {"Service": "shop/gone", "Container": "gone", "HasState": true, "Removed": true}}`))
	host1.dockerErr = docker.ErrUnavailable
	host1.restartRouter()
	host1.expectRoles("host1:home")

	if r := host1.records["shop/db"]; r.Rank != 0 || strings.Join(r.Containers, " ") != "one" {
		t.Errorf("the record is %+v, want the container one, and no rank", r)
	}
	if err := host2.up(db("new", "")); err == nil {
		t.Error("another host can start a copy")
	}
}

func TestJoiningHostYields(t *testing.T) {
	for _, restartsFirst := range []bool{false, true} {
		host1, host2 := newHosts(t)
		// What it has stored in its former mesh does not count.
		host2.promote("two")
		host2.containers[0].New, host2.dockerErr, host2.newcomer = false, docker.ErrUnavailable, true
		host2.restartRouter()
		host2.settle()
		host1.inherits(db("one", ""))

		if restartsFirst {
			host2.newcomer = false
			host2.restartRouter()
		}
		host2.dockerErr = nil
		host2.expectRoles("host1:home host2:superseded")
		if host2.joining {
			t.Error("the host still counts as joining")
		}
	}
}

func TestRecordsWithoutContainersAreLimited(t *testing.T) {
	h, _ := newHosts(t)
	h.hasVolume = true
	for i := range maxIdle + 2 {
		c := db(fmt.Sprint(i), "")
		c.New, c.Service.Name = false, c.Name
		h.containers = append(h.containers, c)
	}
	h.settle()

	// Service 7 goes down first, and service 0 stays up.
	h.containers = append(h.containers[:7:7], h.containers[8:]...)
	h.settle()
	h.containers = h.containers[:1]
	h.settle()

	_, hasOldest := h.records["shop/7"]
	if _, hasRunning := h.records["shop/0"]; hasOldest || !hasRunning || len(h.records) != maxIdle+1 {
		t.Errorf("%d records, with the oldest: %v, with the running one: %v", len(h.records), hasOldest, hasRunning)
	}
}
