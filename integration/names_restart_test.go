package integration

import (
	"bytes"
	"fmt"
	"regexp"
	"testing"
	"time"

	"weft/internal/netlab"
)

// The only host of a mesh keeps its DNS records across a restart, however many there are. If its state file is
// corrupt, the command that the error suggests restores them.
func TestNamesSurviveRestart(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	do(t, h, "launch")
	w := attachWorkload(t, h, "web")
	call := apiOf(h)
	for i := range 100 {
		if err := call("POST", "/dns/add", map[string]any{"container": w.container, "fqdn": fmt.Sprintf("name%d.weft.local", i)}); err != nil {
			t.Fatal(err)
		}
	}

	do(t, h, "stop")
	do(t, h, "launch")
	resolves(t, h, 5*time.Second, "name99.weft.local", w.addr)

	do(t, h, "stop")
	b, err := h.ReadFile(stateFile)
	if err != nil {
		t.Fatal(err)
	}
	if err := h.WriteFile(stateFile, bytes.ReplaceAll(b, []byte("name50."), []byte("name5o.")), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, h, []string{"launch"}, "the state file was damaged", "set aside")
	said := refused(t, h, []string{"launch"}, "its state file is gone")
	command := regexp.MustCompile(`weft (restore) (\S+)`).FindStringSubmatch(said)
	if command == nil {
		t.Fatalf("the error does not name a restore command:\n%s", said)
	}

	do(t, h, command[1:]...)
	do(t, h, "launch")
	do(t, h, "prime", "--alone")
	resolves(t, h, 5*time.Second, "name99.weft.local", w.addr)
}
