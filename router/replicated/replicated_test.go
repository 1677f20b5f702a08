package replicated

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

var self, other = peer.ID{1}, peer.ID{2}

// words encodes a value as "+value" or "-value".
var words = Kind[string]{
	ID:      100,
	Name:    "words",
	Compare: strings.Compare,
	Encode: func(op payload.Op, v string) ([]byte, error) {
		if v == "" {
			return nil, payload.ErrMalformed
		}
		return []byte(map[payload.Op]string{payload.Set: "+", payload.Delete: "-"}[op] + v), nil
	},
	Parse: func(b []byte) (payload.Op, string, error) {
		if op, ok := map[byte]payload.Op{'+': payload.Set, '-': payload.Delete}[b[0]]; ok {
			return op, string(b[1:]), nil
		}
		return 0, "", payload.ErrMalformed
	},
}

func logOf(epoch uint64, payloads ...string) (log []oplog.Entry) {
	for i, p := range payloads {
		log = append(log, oplog.Entry{Epoch: epoch, Seq: uint64(i), Kind: words.ID, Payload: []byte(p)})
	}
	return log
}

func texts(drafts []oplog.Draft) (out []string) {
	for _, d := range drafts {
		out = append(out, string(d.Payload))
	}
	return out
}

type fakeLog struct {
	written []string
	err     error
}

func (f *fakeLog) State() *mesh.State {
	return &mesh.State{Self: self, Logs: map[peer.ID][]oplog.Entry{self: logOf(1, f.written...)}}
}

func (f *fakeLog) Append(drafts ...oplog.Draft) ([]oplog.Entry, error) {
	if f.err == nil {
		f.written = append(f.written, texts(drafts)...)
	}
	return nil, f.err
}

func TestPublish(t *testing.T) {
	var registry Registry
	var desired []string
	Register(&registry, words, func() []string { return desired })
	log := new(fakeLog)

	for _, step := range []struct {
		desired, appended, state string
		appendErr, want          error
	}{
		{desired: "b,a", appended: "+a +b", state: "+a +b"},
		{desired: "a,b", state: "+a +b"},
		{desired: "c,a", state: "+a +c", appendErr: oplog.ErrLogFull, want: oplog.ErrLogFull},
		{desired: "c,a", appended: "-b +c", state: "+a +c"},
		{desired: ",d", appended: "-a -c +d", state: "+d", want: payload.ErrMalformed},
	} {
		desired, log.err = strings.Split(step.desired, ","), step.appendErr
		before := len(log.written)
		err := registry.Publish(log)
		appended := strings.Join(log.written[before:], " ")
		state := strings.Join(texts(registry.FullState()), " ")
		if !errors.Is(err, step.want) || appended != step.appended || state != step.state {
			t.Errorf("%+v: appended %q, state %q, error %v", step, appended, state, err)
		}
	}
}

func TestAll(t *testing.T) {
	kind := words
	parsed := 0
	kind.Parse = func(b []byte) (payload.Op, string, error) {
		parsed++
		return words.Parse(b)
	}
	set := Register(new(Registry), kind, nil)
	foreign := oplog.Entry{Epoch: 2, Seq: 1, Kind: oplog.KindName, Payload: []byte("+name")}

	for _, step := range []struct {
		what   string
		log    []oplog.Entry
		want   []string
		parsed int
	}{
		{"first read", logOf(1, "+b", "+a"), []string{"a", "b"}, 2},
		{"no change", logOf(1, "+b", "+a"), []string{"a", "b"}, 0},
		{"appended", logOf(1, "+b", "+a", "?c", "-b"), []string{"a"}, 2},
		{"shorter new epoch", append(logOf(2, "+c"), foreign), []string{"c"}, 1},
		{"longer new epoch", logOf(3, "+d", "+e", "-e"), []string{"d"}, 3},
		{"host forgotten", nil, nil, 0},
	} {
		st := &mesh.State{Logs: map[peer.ID][]oplog.Entry{}}
		want := map[peer.ID][]string{}
		if step.log != nil {
			st.Logs[other], want[other] = step.log, step.want
		}

		parsed = 0
		got := set.All(st)
		if !maps.EqualFunc(got, want, slices.Equal) || parsed != step.parsed || len(set.byHost) != len(want) {
			t.Errorf("%s: got %v after parsing %d entries, want %v after %d", step.what, got, parsed, want, step.parsed)
		}
	}
}

// Views keep the result of All, and may be older than the newest state.
func TestAllKeepsEarlierResults(t *testing.T) {
	set := Register(new(Registry), words, nil)
	older := &mesh.State{Logs: map[peer.ID][]oplog.Entry{other: logOf(1, "+b", "+c")}}
	newer := &mesh.State{Logs: map[peer.ID][]oplog.Entry{other: logOf(1, "+b", "+c", "-c", "+a")}}
	got := [][]string{set.All(older)[other], set.All(newer)[other], set.All(newer)[other], set.All(older)[other]}
	if want := [][]string{{"b", "c"}, {"a", "b"}, {"a", "b"}, {"b", "c"}}; !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestCheck(t *testing.T) {
	var r Registry
	Register(&r, words, nil)
	if err := r.Check(words.ID, []byte("?")); !errors.Is(err, payload.ErrMalformed) {
		t.Errorf("malformed entry: %v", err)
	}
	if err := errors.Join(r.Check(words.ID, []byte("+a")), r.Check(words.ID+1, []byte("?"))); err != nil {
		t.Errorf("valid entry and unregistered kind: %v", err)
	}
}
