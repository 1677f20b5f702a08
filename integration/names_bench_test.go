package integration

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestContainerDNSBench measures a container's query rate at 127.0.0.11: with Docker's resolver on a bridge and on a
// Swarm overlay, and with weft with and without a bridge. External names come from a DNS server on another host.
// The order of the setups rotates from round to round.
//
//weft:stage any-docker
func TestContainerDNSBench(t *testing.T) {
	testenv.Bench(t, "bench-dns")
	rounds := testenv.Size(t, 5)
	netlab.Require(t, "root", "docker", "dnsperf")
	lab := newLab(t)
	hs := networkHosts(t, lab, "host1", "host2")
	h := hs[0]
	startUpstream(t, hs[1])
	if err := h.WriteFile("/etc/resolv.conf", []byte("nameserver "+hs[1].Addr().String()+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	docker(t, h, "network", "create", "local")
	createOverlay(t, h, hs[1])
	for network, on := range map[string]*netlab.Host{"local": h, "swarm": hs[1], "weft": hs[1]} {
		args := []string{"run", "-d", "--network", network}
		queries := ""
		for i := range 50 {
			args = append(args, "--network-alias", fmt.Sprint(network, i))
			queries += fmt.Sprint(network, i, " A\n")
		}
		docker(t, on, append(args, "busybox", "sleep", "1d")...)
		if err := h.WriteFile("/run/queries-"+network, []byte(queries), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	// The longer list has far more names than weft's cache holds, so each of its queries is for a new name.
	sh(t, h, `seq -f 'site%g.example.com A' 50 >/run/queries-external
		seq -f 'new%g.example.com A' 200000 >/run/queries-new`)

	docker(t, h, "run", "-d", "--name", "bridge", "--network", "local", "busybox", "sleep", "1d")
	docker(t, h, "run", "-d", "--name", "swarm", "--network", "swarm", "busybox", "sleep", "1d")
	docker(t, h, "run", "-d", "--name", "weft", "--network", "weft", "busybox", "sleep", "1d")
	docker(t, h, "run", "-d", "--name", "both", "--network", "weft", "busybox", "sleep", "1d")
	docker(t, h, "network", "connect", "local", "both")
	// The overlay's names arrive by gossip once this host has a container on it.
	answers(t, h, "1 packets received", "docker", "exec", "swarm", "busybox", "ping", "-c", "1", "swarm49")

	setups := []struct {
		title, client, names string
		rates                []float64
	}{
		{title: "bridge (Docker's resolver)", client: "bridge", names: "local"},
		{title: "overlay (Docker's resolver)", client: "swarm", names: "swarm"},
		{title: "weft", client: "weft", names: "weft"},
		{title: "weft and bridge, mesh names", client: "both", names: "weft"},
		{title: "weft and bridge, bridge names", client: "both", names: "local"},
		{title: "bridge, external names", client: "bridge", names: "external"},
		{title: "weft, external names", client: "weft", names: "external"},
		{title: "weft and bridge, external names", client: "both", names: "external"},
		{title: "bridge, new external names", client: "bridge", names: "new"},
		{title: "weft, new external names", client: "weft", names: "new"},
	}
	for round := range rounds {
		for i := range setups {
			s := &setups[(round+i)%len(setups)]
			s.rates = append(s.rates, queryRate(t, h, s.client, "/run/queries-"+s.names))
		}
	}

	for _, s := range setups {
		slices.Sort(s.rates)
	}
	bridge, overlay := setups[0].rates[rounds/2], setups[1].rates[rounds/2]
	onBridge := map[string]float64{"external": setups[5].rates[rounds/2], "new": setups[8].rates[rounds/2]}
	for _, s := range setups {
		median := s.rates[rounds/2]
		if reference, isExternal := onBridge[s.names]; isExternal {
			fmt.Printf("%-32s %7.0f queries/s (%.0f-%.0f), %.2f times the bridge's\n",
				s.title, median, s.rates[0], s.rates[rounds-1], median/reference)
			isCached := s.client == "weft" && s.names == "external"
			if testenv.ChecksTiming() && isCached && median < reference {
				t.Errorf("%s: slower than Docker's resolver", s.title)
			}
			continue
		}

		fmt.Printf("%-32s %7.0f queries/s (%.0f-%.0f), %.1f times the bridge's, %.1f times the overlay's\n",
			s.title, median, s.rates[0], s.rates[rounds-1], median/bridge, median/overlay)
		usesWeft := strings.HasPrefix(s.title, "weft")
		if testenv.ChecksTiming() && usesWeft && median < max(bridge, overlay) {
			t.Errorf("%s: slower than Docker's resolver", s.title)
		}
	}
}

// queryRate runs dnsperf in a container's network namespace for 5 s.
func queryRate(t *testing.T, h *netlab.Host, container, queries string) float64 {
	t.Helper()
	pid := docker(t, h, "inspect", "--type", "container", "-f", "{{.State.Pid}}", container)
	out, stderr, err := h.Run("nsenter", "-n", "-t", pid, "dnsperf", "-s", "127.0.0.11", "-d", queries, "-l", "5", "-t", "2", "-q", "100")
	rate := regexp.MustCompile(`Queries per second:\s+([\d.]+)`).FindStringSubmatch(out)
	if err != nil || rate == nil || !regexp.MustCompile(`Response codes:\s+NOERROR \d+ \(100.00%\)\n`).MatchString(out) {
		t.Fatalf("dnsperf in %s: %v\n%s%s", container, err, tail(out, 2000), stderr)
	}
	perSecond, err := strconv.ParseFloat(strings.TrimSpace(rate[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return perSecond
}
