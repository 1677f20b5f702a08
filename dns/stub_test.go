package dns

import (
	"fmt"
	"testing"
)

func TestClientServers(t *testing.T) {
	for conf, want := range map[string]string{
		"":                          "[127.0.0.1]",
		"# nameserver 192.0.2.1\n":  "[127.0.0.1]",
		"nameserver 127.0.0.11\n#x": "[127.0.0.11]",
		"nameserver 192.0.2.1\nnameserver x\nnameserver ::1\nnameserver 192.0.2.3\nnameserver 192.0.2.4": "[192.0.2.1 ::1 192.0.2.3]",
	} {
		if got := fmt.Sprint(ClientServers([]byte(conf))); got != want {
			t.Errorf("ClientServers(%q) = %s, want %s", conf, got, want)
		}
	}
}
