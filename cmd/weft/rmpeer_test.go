package main

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/routerclient"
)

// The removals of several dead hosts are requested concurrently, refused ones are retried once, and the results are
// printed in name order. With force, each removal is requested only once.
func TestRmpeer(t *testing.T) {
	for _, c := range []struct {
		args, asked, out, stderr string
		code                     int
	}{
		{"a late b", "a:1 late:2 b:1", "4 IPs taken over from a\n4 IPs taken over from late\n4 IPs taken over from b\n", "", 0},
		{"a bad late", "a:1 bad:2 late:2", "4 IPs taken over from a\n4 IPs taken over from late\n", "weft: error: bad is alive\nweft: hint: run `weft reset` on it\n", 1},
		{"bad", "bad:1", "", "weft: error: bad is alive\nweft: hint: run `weft reset` on it\n", 1},
		{"--json late", "late:1", "", "weft: error: late is alive\nweft: hint: run `weft reset` on it\n", 1},
		{"--json bad a", "bad:2 a:1", `[{"peer":"a","ips":4}]`, "weft: error: bad is alive\n", 1},
		{"--force a late", "a:1 late:1", "4 IPs taken over from a\n", "weft: error: late is alive\n", 1},
	} {
		dir := t.TempDir()
		var mu sync.Mutex
		asked := map[string]int{}
		stop := serveRoutes(t, dir, []api.Route{
			{
				Method: "DELETE",
				Path:   "/peer/{id}",
				Handle: func(_ context.Context, q *api.Request) (any, error) {
					id := q.Path("id")
					mu.Lock()
					asked[id]++
					n := asked[id]
					mu.Unlock()
					if id == "bad" || (id == "late" && n == 1) {
						return nil, &api.Error{Msg: id + " is alive", HintText: "run `weft reset` on it", HTTPStatus: http.StatusConflict}
					}
					return routerclient.RemovedPeer{Peer: id, IPs: 4}, nil
				},
			},
		})

		var out, stderr bytes.Buffer
		a := newApp()
		a.stdout, a.stderr = &out, &stderr
		code := a.run(t.Context(), append([]string{"rmpeer", "--run-dir", dir}, strings.Fields(c.args)...))
		stop()
		_, rest, slow := strings.Cut(stderr.String(), "this takes about 30 seconds\n")
		// On a busy machine, the progress note comes first.
		if slow {
			stderr = *bytes.NewBufferString(rest)
		}
		said := strings.Join(strings.Fields(out.String()), "")
		if code != c.code {
			t.Errorf("rmpeer %s: exit status = %v, want %v", c.args, code, c.code)
		}
		if said != strings.Join(strings.Fields(c.out), "") {
			t.Errorf("rmpeer %s: stdout = %q, want %q", c.args, &out, c.out)
		}
		if !strings.Contains(stderr.String(), c.stderr) {
			t.Errorf("rmpeer %s: stderr = %q, want it to contain %q", c.args, stderr.String(), c.stderr)
		}
		if c.stderr == "" && stderr.Len() > 0 {
			t.Errorf("rmpeer %s: stderr = %q, want none", c.args, &stderr)
		}

		var got []string
		for name := range strings.FieldsSeq(c.args) {
			if n := asked[name]; n > 0 {
				got = append(got, fmt.Sprintf("%s:%d", name, n))
			}
		}
		if strings.Join(got, " ") != c.asked {
			t.Errorf("%s: asked %v, want %s", c.args, got, c.asked)
		}
	}
}

func TestProgressMessageIsDelayed(t *testing.T) {
	for wait, want := range map[time.Duration]string{time.Second: "", 3 * time.Second: "still waiting"} {
		synctest.Test(t, func(t *testing.T) {
			var stderr bytes.Buffer
			a := newApp()
			a.stderr = &stderr

			stop := a.printIfSlow("still waiting")
			time.Sleep(wait) // in virtual time
			stop()
			time.Sleep(time.Minute)
			if stderr.String() != want {
				t.Errorf("after %v it said %q, want %q", wait, &stderr, want)
			}
		})
	}
}
