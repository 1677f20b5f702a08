package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/internal/dev/testenv"
	"weft/internal/netlab"
)

// TestRunBench measures the time from `docker run` until another host fetches the first page, on the network weft and
// through a port published on Docker's default bridge. The two alternate within one run.
func TestRunBench(t *testing.T) {
	testenv.Bench(t, "bench-docker")
	rounds := testenv.Size(t, 25)
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	hs := networkHosts(t, lab, "host1", "host2")
	ways := []struct {
		name, page string
		server     []string
		client     string // a container; empty: the host
		took       []time.Duration
	}{
		{name: "plain", page: "http://" + hs[0].Addr().String() + ":8080/", server: []string{"-p", "8080:80"}},
		// With the full name, weft answers NXDOMAIN until the name exists, and no upstream server is involved.
		{name: "weft", page: "http://web.weft.local/", server: []string{"--network", "weft"}, client: "client"},
	}
	docker(t, hs[1], "run", "-d", "--name", "client", "--network", "weft", "busybox", "sh", "-c", "mkdir -p /tmp; sleep 1d")
	// Docker's bridge needs a second to come up with its first container.
	docker(t, hs[0], "run", "-d", "--name", "company", "busybox", "sleep", "1d")
	for round := range rounds + 1 {
		for i := range ways {
			w := &ways[(i+round)%len(ways)]
			// The client starts in advance, but sends only after `docker run` has returned. A packet that reached
			// Docker's bridge too early would not be retransmitted for a second.
			ask := "read go; until wget -q -O /dev/null " + w.page + " 2>/dev/null; do usleep 2000; done"
			client := []string{"busybox", "sh", "-c", strings.ReplaceAll(strings.ReplaceAll(ask, "wget", "busybox wget"), "usleep", "busybox usleep")}
			if w.client != "" {
				client = []string{"docker", "exec", "-i", w.client, "sh", "-c", ask}
			}
			cmd := hs[1].Command(t.Context(), client[0], client[1:]...)
			stdin, err := cmd.StdinPipe()
			if err == nil {
				err = cmd.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(500 * time.Millisecond)
			begin := time.Now()
			docker(t, hs[0], append(append([]string{"run", "-d", "--name", "web"}, w.server...),
				"busybox", "sh", "-c", "mkdir /www; echo hello >/www/index.html; exec httpd -f -h /www")...)
			fmt.Fprintln(stdin)
			if err := cmd.Wait(); err != nil {
				t.Fatal(err)
			}
			if round > 0 { // the first warms up
				w.took = append(w.took, time.Since(begin))
			}
			docker(t, hs[0], "rm", "-f", "web")
		}
	}
	for i := range ways {
		slices.Sort(ways[i].took)
		fmt.Printf("%-6s median %4d ms, of %d runs from %d to %d ms\n", ways[i].name, ways[i].took[rounds/2].Milliseconds(), rounds,
			ways[i].took[0].Milliseconds(), ways[i].took[rounds-1].Milliseconds())
	}
	fmt.Printf("ratio  %.2f\n", float64(ways[1].took[rounds/2])/float64(ways[0].took[rounds/2]))
}
