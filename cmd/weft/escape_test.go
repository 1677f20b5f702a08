package main

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
)

// A router of any release may forward control characters from a container's labels.
func TestOutputIsEscaped(t *testing.T) {
	dir := t.TempDir()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Write([]byte(`{"warnings": ["unknown label weft.\u001b[2J` + "\u009b" + `"]}`))
	}))
	server.Listener.Close()
	var err error
	if server.Listener, err = net.Listen("unix", filepath.Join(dir, "weft.sock")); err != nil {
		t.Fatal(err)
	}
	server.Start()
	defer server.Close()

	var stdout, stderr strings.Builder
	a := newApp()
	a.stdout, a.stderr = &stdout, &stderr
	if code := a.run(t.Context(), []string{"attach", "--run-dir", dir, "--json", "db"}); code != 0 {
		t.Fatalf("exit status = %d, want 0: %s", code, &stderr)
	}
	for _, out := range []string{stdout.String(), stderr.String()} {
		if !strings.Contains(out, `weft.\u001b[2J\u009b`) {
			t.Errorf("output = %q, want the control characters escaped", out)
		}
	}
}
