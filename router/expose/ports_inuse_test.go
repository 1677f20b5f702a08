package expose

import (
	"strings"
	"syscall"
	"testing"

	"weft/api"
	"weft/router/expose/forwarder"
)

func TestBusyDNSPortMentionsResolved(t *testing.T) {
	for listen, want := range map[string]bool{":53": true, ":5353": false} {
		text := api.Describe(explainListen(forwarder.Spec{Listen: listen, UDP: true}, syscall.EADDRINUSE))
		if strings.Contains(text, "systemd-resolved") != want {
			t.Errorf("%s: the error is %q", listen, text)
		}
	}
}
