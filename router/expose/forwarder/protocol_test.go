package forwarder

import (
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
)

const frozenPort = `"Port":{"Namespace":"publish","Listen":":8080","TargetName":"web","TargetPort":80,"UDP":false,"ProxyVersion":1}`

var frozenID = Spec{Namespace: PublishNamespace, Listen: ":8080", TargetName: "web", TargetPort: 80, ProxyVersion: 1}

// frozenMessages pass between releases, as docs/wire.md promises. Add further ones, and change none.
var frozenMessages = map[string]message{
	`{"Op":"list"}`:                    {Op: opList},
	`{"Op":"port",` + frozenPort + `}`: {Op: opPort, Port: frozenID},
	`{"Op":"drop",` + frozenPort + `}`: {Op: opDrop, Port: frozenID},
	`{"Op":"drop"}`:                    {Op: opDrop},
	`{"Op":"ping"}`:                    {Op: opPing},
	`{"Op":"dns","Key":"netns 4:7"}`:   {Op: opDNS, Key: "netns 4:7"},
	`{"Op":"done"}`:                    {Op: opDone},
	`{"Op":"done","Error":"why"}`:      {Op: opDone, Error: "why"},
	`{"Op":"done","Version":"0.15.0","Connections":2,"Warnings":[["text","key","value"]]}`: {
		Op: opDone, Version: "0.15.0", Connections: 2, Warnings: [][]string{{"text", "key", "value"}},
	},
	`{"Op":"port","Port":{"Namespace":"import:db","Listen":"53","TargetName":"localhost:54","TargetPort":0,"UDP":true,"ProxyVersion":0}}`: {
		Op:   opPort,
		Port: Spec{Namespace: "import:db", Listen: "53", TargetName: "localhost:54", UDP: true},
	},
}

func TestFrozenMessages(t *testing.T) {
	for packet, m := range frozenMessages {
		if got, err := json.Marshal(m); string(got) != packet {
			t.Errorf("got %s (%v), want %s", got, err, packet)
		}
		withNewField := `{"Later":[1],` + packet[1:]
		if got, err := parseMessage([]byte(withNewField)); err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("%s is read as %+v: %v", withNewField, got, err)
		}
	}
	if got := forwarderSocket("/run/weft", 42); got != "/run/weft/port-42.sock" {
		t.Errorf("the socket is %s", got)
	}
}

func TestLargestMessagesFit(t *testing.T) {
	var queue warningQueue
	name := strings.Repeat("n", 253)
	for range 2 * maxWarnings {
		slog.New(&queue).Warn("refusing connections: see docs/limits.md", "for", name, "err", errors.New(strings.Repeat("\x00", 1e4)))
	}
	ownRank := []netip.AddrPort{netip.MustParseAddrPort("255.255.255.255:65535")}
	backends := BackendList{ByRank: slices.Repeat([][]netip.AddrPort{ownRank}, MaxBackends)}

	for _, m := range []message{
		{Op: opDone, Warnings: queue.take()},
		{Op: opPort, Port: Spec{Namespace: PublishNamespace, TargetName: name}, Backends: backends},
	} {
		if packet, err := json.Marshal(m); err != nil || len(packet) > maxMessage {
			t.Errorf("a message %q has %d bytes: %v", m.Op, len(packet), err)
		}
	}
}

// Whatever parseMessage accepts can be used, and means the same when it is sent on.
func FuzzParseMessage(f *testing.F) {
	for packet := range frozenMessages {
		f.Add([]byte(packet))
	}
	f.Add([]byte(`{"Op":"done","Warnings":[[]]}`))
	f.Add([]byte(`{"Op":"port","Backends":{"ByRank":[["10.32.0.1:80",""],[],null],"Reason":"x","Pending":true}}`))

	f.Fuzz(func(t *testing.T, packet []byte) {
		m, err := parseMessage(packet)
		if err != nil {
			return
		}
		logWarnings(slog.New(slog.DiscardHandler), m.Warnings)
		if got, want := len(m.Backends.InOrder()), len(slices.Concat(m.Backends.ByRank...)); got != want {
			t.Errorf("%d of %d backends are tried", got, want)
		}

		encoded, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		again, err := parseMessage(encoded)
		if err != nil || again.Op != m.Op || again.Port != m.Port || again.Connections != m.Connections {
			t.Errorf("%+v has become %+v: %v", m, again, err)
		}
	})
}
