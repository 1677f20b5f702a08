package events

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/fakecore"
	"weft/dev/testenv"
	"weft/internal/event"
	"weft/mesh"
	"weft/peer"
	"weft/router/meshquery"
)

// testMesh connects the histories of three hosts. Host 0 is the one that asks.
type testMesh struct {
	state     fakecore.State
	history   *History
	dirs      [3]string
	recorders [3]*Recorder
	services  [3]*meshquery.Service // nil while the host is off
	cursor    string
}

func newTestMesh(t *testing.T) *testMesh {
	m := &testMesh{}
	m.state.Gossip.Self = peer.ID{1, 0}
	for i := range m.dirs {
		h := mesh.Host{ID: peer.ID{1, byte(i)}, Self: i == 0, Liveness: mesh.Alive}
		h.Record.Nickname = fmt.Sprint("host", i)
		m.state.Gossip.Hosts = append(m.state.Gossip.Hosts, h)
		m.dirs[i] = t.TempDir()
		m.restart(i)
	}
	return m
}

func (m *testMesh) restart(i int) {
	m.recorders[i], m.services[i] = start(m.dirs[i]), meshquery.New(&m.state, m)
	history := NewHistory(m.recorders[i], m.services[i])
	if i == 0 {
		m.history = history
	}
}

func (m *testMesh) RTT(peer.ID) time.Duration   { return 0 }
func (m *testMesh) IsUnresponsive(peer.ID) bool { return false }

func (m *testMesh) Call(ctx context.Context, to peer.ID, _ string, body []byte) ([]byte, error) {
	if m.services[to[1]] == nil {
		return nil, errors.New("off")
	}
	return m.services[to[1]].Handle(ctx, m.state.Gossip.Self, body)
}

func namesOf(events []report.Event) string {
	var names []string
	for _, e := range events {
		names = append(names, e.Name)
	}
	return strings.Join(names, " ")
}

// expect checks the next response of a follower, and lets a second pass.
func (m *testMesh) expect(t *testing.T, want string) {
	t.Helper()
	got, err := m.history.list(t.Context(), time.Hour, "", m.cursor)
	if err != nil || namesOf(got.Events) != want {
		t.Errorf("got %q (%v), want %q", namesOf(got.Events), err, want)
	}
	m.cursor = got.Cursor
	time.Sleep(time.Second)
}

func TestFollowerLosesAndRepeatsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t)
		record(t, m.recorders[1], "old")
		time.Sleep(2 * time.Hour)
		for i, name := range []string{"a", "b", "c"} {
			record(t, m.recorders[2-i], name)
			time.Sleep(time.Second)
		}

		m.services[2] = nil
		m.expect(t, "b c")
		m.expect(t, "")

		// A host that was off from the beginning delivers its past.
		m.restart(2)
		m.expect(t, "a")

		// A host is away for longer than the age limit, and restarts twice.
		m.services[1] = nil
		record(t, m.recorders[1], "d")
		record(t, start(m.dirs[1]), "e")
		m.expect(t, "")
		time.Sleep(2 * time.Hour)
		m.restart(1)
		m.restart(0)
		m.expect(t, "d e")

		// A host's clock has been set back.
		record(t, m.recorders[1], "f")
		m.recorders[1].entries[len(m.recorders[1].entries)-1].Time = time.Now().Add(-48 * time.Hour)
		m.expect(t, "f")

		// A power cut loses an event that was sent, so its number is reused. Then the whole file is lost.
		m.recorders[1].Record(event.Of(event.ContainerStart, "g", ""))
		m.expect(t, "g")
		m.restart(1)
		record(t, m.recorders[1], "h")
		m.expect(t, "h")
		if err := os.Remove(m.recorders[1].path); err != nil {
			t.Fatal(err)
		}
		m.restart(1)
		record(t, m.recorders[1], "i")
		m.expect(t, "i")
		m.expect(t, "")
	})
}

func TestTimesFollowTheAskingHostsClock(t *testing.T) {
	now := time.Unix(2e9, 0)
	answer := func(host string, clockError, age time.Duration, e entry) meshquery.Answer[row] {
		clock := now.Add(clockError)
		e.Time = clock.Add(-age)
		return meshquery.Answer[row]{Host: host, At: now, Rows: []row{{Clock: clock}, {Event: e}}}
	}
	failure := entry{Code: event.HostFail, Name: "failure", Subject: "host 9"}

	got := merge([]meshquery.Answer[row]{
		answer("right", 0, 20*time.Second, entry{Name: "second"}),
		answer("fast", time.Hour, 30*time.Second, entry{Name: "first"}),
		answer("slow", -24*time.Hour, 15*time.Second, entry{Name: "third"}),
		answer("fast", time.Hour, 10*time.Second, failure),
		answer("slow", -24*time.Hour, 9*time.Second, failure),
		answer("wrong", 0, -time.Hour, entry{Name: "future"}),
		{Host: "empty"},
	})
	if namesOf(got) != "first second third failure future" || len(got[3].SeenBy) != 2 {
		t.Fatalf("got %v", got)
	}
	if !got[0].Time.Equal(now.Add(-30*time.Second)) || !got[4].Time.Equal(now) {
		t.Errorf("the times are wrong in %v", got)
	}
}

func TestLatestIsNotFilledByACrashLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t)
		for name := range strings.FieldsSeq("old db loop loop loop loop loop loop") {
			record(t, m.recorders[1], name)
			time.Sleep(time.Hour)
		}
		record(t, m.recorders[0], "web")

		if got := namesOf(m.history.Latest(t.Context(), 5)); got != "web loop loop loop db" {
			t.Errorf("got %q", got)
		}
	})
}

func TestNameIsAWord(t *testing.T) {
	for name, want := range map[string]string{
		"":      "db shop-db-1 db.shop_default mariadb host3",
		"DB":    "db shop-db-1 db.shop_default host3",
		"shop":  "shop-db-1 db.shop_default",
		"host1": "db",
		"d.":    "",
	} {
		got, err := mentioning([]report.Event{
			{Host: "host1", Name: "db"},
			{Host: "host10", Name: "shop-db-1"},
			{Name: "db.shop_default"},
			{Name: "mariadb"},
			{Name: "host3", Detail: "lost db, web", SeenBy: []string{"host1"}},
		}, name)
		if err != nil || namesOf(got) != want {
			t.Errorf("%q selects %q (%v), want %q", name, namesOf(got), err, want)
		}
	}
}

func TestRouteRefusesOtherUsers(t *testing.T) {
	testenv.NeedRoot(t)
	dir := t.TempDir()
	server, err := api.New(api.Options{
		Socket:   filepath.Join(dir, "weft.sock"),
		HTTPAddr: "127.0.0.1:0",
		AllUsers: true,
		Routes:   newTestMesh(t).history.Routes(),
	})
	if err != nil {
		t.Fatal(err)
	}

	exited := make(chan error, 1)
	go func() { exited <- server.Run(t.Context()) }()
	select {
	case <-server.Ready():
		t.Cleanup(func() { <-exited })
	case err := <-exited:
		t.Fatal(err)
	}
	addr, err := os.ReadFile(filepath.Join(dir, "http-addr"))
	if err != nil {
		t.Fatal(err)
	}

	const get = `exec 3<>/dev/tcp/${0/:/\/}; printf 'GET /events HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3; cat <&3`
	for user, status := range map[uint32]string{0: "200", 65002: "403"} {
		client := exec.CommandContext(t.Context(), "bash", "-c", get, strings.TrimSpace(string(addr)))
		client.Dir = "/"
		client.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}}
		if out, err := client.CombinedOutput(); !strings.Contains(string(out), "HTTP/1.0 "+status) {
			t.Errorf("user %d got %.200q (%v), want the status %s", user, out, err, status)
		}
	}
}
