package meshquery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/dev/fakecore"
	"weft/internal/wait"
	"weft/mesh"
	"weft/peer"
)

type testRow struct {
	Text string   `json:"text"`
	List []string `json:"list,omitempty"`
}

// simulatedMesh connects real services by a transport that only delays, in virtual time. Host 0 is the one that asks.
type simulatedMesh struct {
	state    fakecore.State
	services []*Service
	topic    *Topic[string, testRow]
	rtt      time.Duration
	silent   peer.ID
	calls    atomic.Int32
	version  atomic.Int32 // part of every row

	replies map[peer.ID]func(context.Context) ([]byte, error) // replaces a host's service
}

func idOf(i int) peer.ID { return peer.ID{1, byte(i)} }

func simulate(hosts int) *simulatedMesh {
	m := &simulatedMesh{replies: map[peer.ID]func(context.Context) ([]byte, error){}}
	m.state.Gossip.Self = idOf(0)
	for i := range hosts {
		name := fmt.Sprintf("host%d", i)
		m.state.Gossip.Hosts = append(m.state.Gossip.Hosts,
			mesh.Host{ID: idOf(i), Self: i == 0, Liveness: mesh.Alive, Record: mesh.Record{Nickname: name}})

		m.services = append(m.services, New(&m.state, m))
		topic := Register(m.services[i], "test", func(_ context.Context, args string) []testRow {
			return []testRow{{Text: fmt.Sprint(name, " ", args, " ", m.version.Load())}}
		})
		if i == 0 {
			m.topic = topic
		}
	}
	return m
}

func (m *simulatedMesh) RTT(peer.ID) time.Duration      { return m.rtt }
func (m *simulatedMesh) IsUnresponsive(id peer.ID) bool { return id == m.silent }

func (m *simulatedMesh) Call(ctx context.Context, to peer.ID, _ string, body []byte) ([]byte, error) {
	m.calls.Add(1)
	if err := wait.Sleep(ctx, 2*m.rtt); err != nil {
		return nil, err
	}
	if reply := m.replies[to]; reply != nil {
		return reply(ctx)
	}
	reply, err := m.services[to[1]].Handle(ctx, idOf(0), body)
	if err != nil {
		return nil, &mesh.CallError{Text: err.Error()}
	}
	return reply, nil
}

func hang(ctx context.Context) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func replyWith(body string) func(context.Context) ([]byte, error) {
	return func(context.Context) ([]byte, error) { return []byte(body), nil }
}

func texts(answers []Answer[testRow]) (out []string) {
	for _, a := range answers {
		for _, row := range a.Rows {
			out = append(out, a.Host+": "+row.Text)
		}
	}
	return out
}

func TestAskNamesEachGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := simulate(11)
		m.state.Gossip.Hosts[10].RouterDown = true
		m.state.Gossip.Hosts[2].Liveness = mesh.Stopped
		m.silent = idOf(3)
		m.replies[idOf(4)] = func(context.Context) ([]byte, error) {
			return nil, &mesh.CallError{Text: `unknown call "mesh.query"`}
		}
		m.services[5] = New(&m.state, m) // has the RPC, but not the topic
		m.replies[idOf(6)] = hang
		m.replies[idOf(7)] = replyWith(`{"rows":[{"text":"good"},{"text":5}]}`)
		m.replies[idOf(8)] = func(context.Context) ([]byte, error) { return nil, errors.New("refused") }
		m.replies[idOf(9)] = replyWith(`{"rows":[{"text":"first"}],"truncated":true,"host":"host1"}`)

		began := time.Now()
		answers, gaps := m.topic.Ask(t.Context(), "x")
		if took := time.Since(began); took != time.Second {
			t.Errorf("waited %v in virtual time", took)
		}
		want := []string{"host0: host0 x 0", "host1: host1 x 0", "host9: first"}
		if got := texts(answers); !slices.Equal(got, want) {
			t.Errorf("answers = %q, want %q", got, want)
		}
		line := "incomplete for host10, host2, host3 (off); host4, host5 (older release); host6, host7, host8 (no answer); " +
			"host9 (truncated)"
		if gaps.Line() != line {
			t.Errorf("line = %q, want %q", gaps.Line(), line)
		}
		if m.calls.Load() != 7 {
			t.Errorf("%d calls, want none to this host and to those that are off", m.calls.Load())
		}
	})
}

// The hosts and the network are simulated, so this shows that the calls overlap, and not what they cost in CPU time.
func TestWaitWithHundredSimulatedHosts(t *testing.T) {
	for _, c := range []struct {
		rtt, want time.Duration
		oneHangs  bool
	}{
		{rtt: 100 * time.Millisecond, want: 200 * time.Millisecond},
		{rtt: 100 * time.Millisecond, oneHangs: true, want: 1200 * time.Millisecond},
		{rtt: 1500 * time.Millisecond, want: 3 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, wantAnswers := simulate(100), 100
			m.rtt = c.rtt
			m.state.Gossip.Hosts[1].Liveness = mesh.Unseen
			if c.oneHangs {
				m.replies[idOf(50)], wantAnswers = hang, 99
			}

			began := time.Now()
			answers, _ := m.topic.Ask(t.Context(), "x")
			if took := time.Since(began); took != c.want || len(answers) != wantAnswers {
				t.Errorf("%+v: %d answers after %v in virtual time", c, len(answers), took)
			}
		})
	}
}

func TestRowsMustBeEncodable(t *testing.T) {
	for offset, wantErr := range map[string]bool{"+23:00": false, "+24:00": true} {
		var rows []time.Time
		_, err := decodeReply([]byte(`{"rows":["2027-01-01T00:00:00`+offset+`"]}`), &rows)
		if (err != nil) != wantErr {
			t.Errorf("a time with the offset %s gives the error %v", offset, err)
		}
	}
}

func TestCallerIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := simulate(1).services[0]
		ask := []byte(`{"topic":"test","args":"x"}`)
		ctx, cancel := context.WithTimeout(t.Context(), 990*time.Millisecond)
		defer cancel()

		var answered atomic.Int32
		var flood sync.WaitGroup
		for range 500 {
			flood.Go(func() {
				if _, err := s.Handle(ctx, idOf(1), ask); err == nil {
					answered.Add(1)
				}
			})
		}
		synctest.Wait()
		began := time.Now()
		if _, err := s.Handle(ctx, idOf(2), ask); err != nil || time.Since(began) > 0 {
			t.Errorf("another caller waited %v: %v", time.Since(began), err)
		}
		flood.Wait()
		if answered.Load() != 40 {
			t.Errorf("%d answers in a second", answered.Load())
		}

		large := `{"topic":"test","args":"` + strings.Repeat("x", maxRequestBytes) + `"}`
		if _, err := s.Handle(t.Context(), idOf(3), []byte(large)); err == nil {
			t.Error("an oversized request was answered")
		}
	})
}

func TestAnswersAreBounded(t *testing.T) {
	repeated := func(row string, n int) string { return `{"rows":[` + strings.Repeat(row+",", n-1) + row + `]}` }
	for name, c := range map[string]struct {
		body      string
		rows      int
		truncated bool
	}{
		"no rows":       {`{"rows":null}`, 0, false},
		"many rows":     {repeated(`{}`, 300_000), maxAnswerTokens / 2, true},
		"long rows":     {repeated(`{"text":"`+strings.Repeat("x", 500)+`"}`, 2000), 1024, true},
		"one large row": {`{"rows":[{},{"list":[` + strings.Repeat(`"",`, maxAnswerTokens) + `""]}]}`, 1, true},
	} {
		var rows []testRow
		truncated, err := decodeReply([]byte(c.body), &rows)
		if err != nil || len(rows) != c.rows || truncated != c.truncated {
			t.Errorf("%s: %d rows, truncated %v, error %v", name, len(rows), truncated, err)
		}
	}

	// The sender truncates too, so that the reply fits into a message.
	body, err := encodeReply(slices.Repeat([]testRow{{Text: strings.Repeat("<", 500)}}, 5000))
	var rows []testRow
	truncated, _ := decodeReply(body, &rows)
	if err != nil || len(body) > maxAnswerBytes+100 || !truncated || len(rows) != 1024 {
		t.Errorf("sent %d bytes with %d rows, truncated %v, error %v", len(body), len(rows), truncated, err)
	}
}

func TestTextStaysText(t *testing.T) {
	var rows []testRow
	body := `{"rows":[{"text":"a\u001b[2J\nb\u202e\u009b","list":["` + strings.Repeat("é", 9000) + `"]}]}`
	if _, err := decodeReply([]byte(body), &rows); err != nil {
		t.Fatal(err)
	}
	if rows[0].Text != "a[2J b" || rows[0].List[0] != strings.Repeat("é", 254)+"…" {
		t.Errorf("got %q", rows)
	}

	// JSON does not require an escape for these control characters, and allows white space between tokens.
	body = `{"rows": [ { "list" : [ "a\"b" ,\t"c\x7f", "d\u202e", "` + strings.Repeat("x", 513) + `" ] } , {} ] }`
	body = strings.NewReplacer(`\t`, "\t", `\x7f`, "\x7f", `\u202e`, "\u202e").Replace(body)
	want := []string{`a"b`, "c", "d", strings.Repeat("x", 509) + "…"}
	if _, err := decodeReply([]byte(body), &rows); err != nil || !slices.Equal(rows[0].List, want) {
		t.Errorf("got %q, %v", rows, err)
	}
}

func FuzzDecodeReply(f *testing.F) {
	for _, seed := range []string{`{"rows":[{"text":"a\n","list":["\u001b"]},null]}`, `{"rows":{}}`, `{"rows":[[`, `{}`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		var rows []testRow
		if _, err := decodeReply(body, &rows); err != nil {
			return
		}
		for _, row := range rows {
			for _, text := range append(row.List, row.Text) {
				if len(text) > maxTextBytes || text != report.OneLine(text) {
					t.Errorf("unclean text %q", text)
				}
			}
		}
	})
}
