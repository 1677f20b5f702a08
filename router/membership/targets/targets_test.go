package targets

import (
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"weft/mesh"
	"weft/peer"
)

type fakeMesh struct {
	targets []mesh.Target
	hosts   []mesh.Host
	genesis mesh.Genesis
}

func (m *fakeMesh) Targets() []mesh.Target { return slices.Clone(m.targets) }
func (m *fakeMesh) State() *mesh.State     { return &mesh.State{Hosts: m.hosts, Genesis: m.genesis} }

type fakeStore map[string][]byte

func (s fakeStore) Load(string) (map[string][]byte, error) { return maps.Clone(s), nil }

func (s fakeStore) Apply(_ string, put map[string][]byte, del []string) error {
	maps.Copy(s, put)
	for _, key := range del {
		delete(s, key)
	}
	return nil
}

func member(n byte, nickname string, live mesh.Liveness, endpoints ...string) mesh.Host {
	h := mesh.Host{ID: peer.ID{n}, Liveness: live, Record: mesh.Record{Nickname: nickname}}
	for _, e := range endpoints {
		h.Record.Endpoints = append(h.Record.Endpoints, netip.MustParseAddrPort(e))
	}
	return h
}

func failing(addr, resolved string, why mesh.DialFailure) mesh.Target {
	at, _ := netip.ParseAddrPort(resolved) // empty: the name does not resolve
	return mesh.Target{Addr: addr, State: "retrying", Resolved: at, Reason: why}
}

func open(t *testing.T, m Mesh, s mesh.Store) *Book {
	t.Helper()
	b, err := New(m, nil, s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestAttribution(t *testing.T) {
	hosts := []mesh.Host{
		member(1, "host1", mesh.Alive, "192.0.2.1:6783", "192.168.77.1:6783"),
		member(2, "host2", mesh.Failed, "192.0.2.2:6783"),
		member(3, "host3", mesh.Failed, "192.0.2.3:6783"),
		member(4, "host3", mesh.Alive, "192.0.2.3:6783"),
	}

	for name, tt := range map[string]struct {
		target mesh.Target
		want   byte // 0: no member
	}{
		"second NIC":              {failing("192.168.77.1:6783", "192.168.77.1:6783", mesh.Unreachable), 1},
		"dead host by DNS name":   {failing("b.example:6783", "192.0.2.2:6783", mesh.Unreachable), 2},
		"unresolvable nickname":   {failing("host2:6783", "", mesh.Unreachable), 2},
		"replacement":             {failing("192.0.2.3:6783", "192.0.2.3:6783", mesh.Unreachable), 4},
		"wrong port":              {failing("host2:678", "192.0.2.2:678", mesh.Unreachable), 0},
		"now in a different mesh": {failing("192.0.2.2:6783", "192.0.2.2:6783", mesh.WrongSecret), 0},
	} {
		got := open(t, &fakeMesh{targets: []mesh.Target{tt.target}, hosts: hosts}, fakeStore{}).List()[0].Peer
		if got != (peer.ID{tt.want}) {
			t.Errorf("%s: attributed to %v, want host %d", name, got, tt.want)
		}
	}
}

// A port forward is in no host's record, so only the state file tells a restarted router whose it was.
func TestAttributionSurvivesRestart(t *testing.T) {
	forward := failing("203.0.113.1:6783", "203.0.113.1:6783", mesh.Unreachable)
	file := fakeStore{}
	m := &fakeMesh{targets: []mesh.Target{forward}, hosts: []mesh.Host{member(1, "host1", mesh.Failed, "10.0.0.1:6783")}}
	m.targets[0].Peer = peer.ID{1}
	if err := open(t, m, file).saveHosts(); err != nil {
		t.Fatal(err)
	}

	m.targets[0] = forward
	restarted := open(t, m, file)
	if got := restarted.List()[0].Peer; got != (peer.ID{1}) {
		t.Errorf("after a restart, the target is attributed to %v", got)
	}

	m.targets = nil
	if err := restarted.saveHosts(); err != nil || len(file) > 0 {
		t.Errorf("a forgotten target is still stored: %v, %v", file, err)
	}
}

// The target of a forgotten member is no fault, even after a restart, unless another router answers there.
func TestStaleTargets(t *testing.T) {
	const forgotten, inToken, mistyped = "192.0.2.1:6783", "192.0.2.2:6783", "192.0.2.3:6783"
	m := &fakeMesh{hosts: []mesh.Host{member(1, "worker", mesh.Failed, forgotten)}}
	file := fakeStore{}
	for _, addr := range []string{forgotten, inToken, mistyped} {
		target := failing(addr, addr, mesh.Unreachable)
		target.Given = addr
		m.targets = append(m.targets, target)
	}
	check := func(b *Book, when string, want ...string) {
		t.Helper()
		if err := b.saveHosts(); err != nil {
			t.Fatal(err)
		}
		var stale []string
		for _, target := range b.List() {
			if b.IsStale(target) {
				stale = append(stale, target.Addr)
			}
		}
		if !slices.Equal(stale, want) {
			t.Errorf("%s: the stale targets are %v, want %v", when, stale, want)
		}
	}

	b := open(t, m, file)
	b.tokenEndpoints = []string{inToken}
	check(b, "before the join")

	m.genesis = mesh.Genesis{Creator: peer.ID{9}, Nonce: 1}
	check(b, "while the worker is known", inToken)

	m.hosts = nil
	check(b, "once it is forgotten", forgotten, inToken)

	b = open(t, m, file)
	check(b, "after a restart", forgotten, inToken)

	m.targets[0].Peer, m.targets[0].Reason = peer.ID{1}, mesh.WrongSecret
	check(b, "when it answers with an old secret", forgotten, inToken)

	m.targets[0].Peer, m.targets[1].Reason = peer.ID{2}, mesh.WrongSecret
	check(b, "when other routers answer")
}
