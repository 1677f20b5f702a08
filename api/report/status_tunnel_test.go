package report

import (
	"strings"
	"testing"
)

func TestStatusNamesTunnelProcess(t *testing.T) {
	r := sample()
	r.Router.TunnelProcess = TunnelProcess{Version: r.Version, User: 65529}
	if text := RenderStatus(r); strings.Contains(text, "Tunnel:") {
		t.Errorf("a current, confined process has a line:\n%s", text)
	}

	r.Router.TunnelProcess = TunnelProcess{Message: "process 7 is old", Hint: "replace it"}
	if text := RenderStatus(r); !strings.Contains(text, " Tunnel: process 7 is old; try: replace it\n") {
		t.Errorf("an old process has no line:\n%s", text)
	}
}
