package attach

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAttachNamesIgnoredAndLostOptions(t *testing.T) {
	h := newRealHost(t)
	key := dockerID("c1")
	h.engine.pids[key] = h.process()
	h.engine.hosts = map[string]string{key: filepath.Join(t.TempDir(), "hosts")}
	if err := os.WriteFile(h.engine.hosts[key], nil, 0o644); err != nil {
		t.Fatal(err)
	}

	first := Request{Container: key, WithoutDNS: true, NoMulticastRoute: true, AddHosts: []string{"db:10.32.3.7"}}
	for _, step := range []struct {
		req       Request
		keepHosts bool
		want      string
	}{
		{req: first},
		{req: first},
		{req: Request{Container: key, Addrs: []string{"10.32.8.8/24"}, NoMulticastRoute: true}},
		// Claiming an address again keeps the option, so the next step still has it to lose.
		{req: Request{Container: key, Addrs: []string{"10.32.8.8/24"}}},
		{req: Request{Container: key}, want: "c1 has lost the option --no-multicast-route"},
		{req: Request{Container: key, AddHosts: []string{"api:10.32.3.8"}}, want: "has dropped db:10.32.3.7"},
		{req: Request{Container: key, WithoutDNS: true}, want: "does not remove the DNS name"},
		{req: Request{Container: key, WithoutDNS: true, Addrs: []string{"net:10.32.9.0/24"}}},
		{req: Request{Container: key, RewriteHosts: true}, keepHosts: true, want: "--no-rewrite-hosts"},
		{req: Request{Container: fmt.Sprint("pid:", h.process()), RewriteHosts: true}, want: "manages no hosts file"},
	} {
		h.opts.KeepHosts = step.keepHosts
		out, err := h.Attach(t.Context(), step.req)
		got := strings.Join(out.Warnings, "\n")
		if err != nil || !strings.Contains(got, step.want) || (got == "") != (step.want == "") {
			t.Errorf("%+v: got %q and the error %v, want %q", step.req, got, err, step.want)
		}
	}
}
