package expose

import (
	"strings"
	"testing"
)

func TestHintsSayWhatServersSee(t *testing.T) {
	publish := func(args ...string) Request { return Request{Publish: args} }
	imports := func(args ...string) Request { return Request{Import: args} }

	for want, requests := range map[string][]Request{
		"one private address": {
			publish("25:mail:25"),
			publish("127:web:80"),
			publish("[::]:53:dns:53/udp"),
			publish("127.0.0.1:80:web:80", "192.0.2.1:80:web:80"),
		},
		"fails at boot": {{DNS: true}},
		"": {
			{},
			{Publish: []string{"80:web:80"}, ProxyProtocol: "v2"},
			publish("127.0.0.2:80:web:80", "[::1]:80:web:80", "::1:81:web:80", "[::ffff:127.0.0.1]:82:web:80"),
			imports("db:5432", "db:5432:192.0.2.1:5432", "web:80:127.example.test:80"),
		},
	} {
		for _, r := range requests {
			hints := Hints(r)
			if len(hints) != min(len(want), 1) || !strings.Contains(strings.Join(hints, ""), want) {
				t.Errorf("%+v: got %q, want %q", r, hints, want)
			}
		}
	}
}
