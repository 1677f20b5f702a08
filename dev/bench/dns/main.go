// Command benchdns uses dnsperf to compare DNS servers on one machine: weft, CoreDNS with its hosts plugin,
// dnsmasq, unbound, and a UDP echo server as the upper bound. See `make bench-dns`.
//
// It runs one server process at a time on a loopback port, with 10, 10,000 and 100,000 names, in interleaved
// rounds so that background load affects all equally. An unthrottled run measures queries per second. A second run
// at a fixed rate measures latency without dnsperf's own queueing. Memory is the server's RSS after both runs. CPU
// is its user and system time per query in the first run, which is the most useful result when dnsperf and the
// server share few cores. Each result is the median of the rounds, with the minimum and maximum.
//
// The command fails if weft misses a target (see [comparison.missed]), or if a server answers with anything other
// than addresses.
//
// All servers get the same socket buffers, large enough for all outstanding queries, because dnsperf waits two
// seconds for a lost one and would penalize small buffers. Setting them requires root.
package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/dev/bench/measure"
)

const port = "5399"

func main() {
	if len(os.Args) > 2 && (os.Args[1] == "serve" || os.Args[1] == "echo") {
		if err := serve(os.Args[1], os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, "benchdns:", err)
			os.Exit(1)
		}
		return
	}

	sizes := flag.String("sizes", "10,10000,100000", "how many names")
	only := flag.String("only", "echo,weft,unbound,dnsmasq,coredns", "which servers")
	seconds := flag.Int("seconds", 5, "of each run")
	rounds := flag.Int("rounds", 5, "of which the median counts")
	rate := flag.Int("rate", 20000, "queries per second of the run for latencies")
	coredns := flag.String("coredns", "", "path of the CoreDNS binary; empty: without it")
	flooded := flag.Bool("flood", false, "instead: how a client fares beside one that asks for all "+
		"that the server can do")
	limits := flag.Bool("limits", true, "fail if weft misses a target")
	flag.Parse()

	if *flooded {
		if err := flood(*only, *seconds, *coredns); err != nil {
			fmt.Fprintln(os.Stderr, "benchdns:", err)
			os.Exit(1)
		}
		return
	}
	if err := compare(*sizes, *only, *seconds, *rounds, *rate, *coredns, *limits); err != nil {
		fmt.Fprintln(os.Stderr, "benchdns:", err)
		os.Exit(1)
	}
}

func compare(sizes, only string, seconds, rounds, rate int, coredns string, limits bool) error {
	dir, err := os.MkdirTemp("", "benchdns")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	var results comparison
	var works []work // of each row
	for s := range strings.SplitSeq(sizes, ",") {
		names, err := strconv.Atoi(s)
		if err != nil {
			return err
		}
		w := work{dir: filepath.Join(dir, s), names: names}
		if err := w.prepare(); err != nil {
			return err
		}
		for _, server := range chosen(only, coredns) {
			results, works = append(results, row{server: server, names: names}), append(works, w)
		}
	}

	for range rounds {
		for i := range results {
			r, err := works[i].measure(results[i].server, coredns, seconds, rate)
			if err != nil {
				return fmt.Errorf("%s with %d names: %w", results[i].server, results[i].names, err)
			}
			results[i].rounds = append(results[i].rounds, r)
		}
	}

	if err := results.print(os.Stdout); err != nil || !limits {
		return err
	}
	return results.missed()
}

// chosen are the servers to measure; CoreDNS only if it is there.
func chosen(only, coredns string) []string {
	return slices.DeleteFunc(strings.Split(only, ","),
		func(name string) bool { return name == "coredns" && coredns == "" })
}

// work is what all servers of one size are given.
type work struct {
	dir   string
	names int
}

func (w work) path(name string) string { return filepath.Join(w.dir, name) }

func (w work) prepare() error {
	if err := os.MkdirAll(w.dir, 0o755); err != nil {
		return err
	}

	var hosts, queries, local strings.Builder
	for i := range w.names {
		a := address(i)
		fmt.Fprintf(&hosts, "%s n%d.weft.local\n", a, i)
		fmt.Fprintf(&local,
			"local-data: \"n%d.weft.local. 1 IN A %s\"\nlocal-data-ptr: \"%s 1 n%d.weft.local\"\n", i, a, a, i)
	}
	for i := range max(w.names, 10000) {
		// A stride that shares no factor with the sizes visits all names in a scattered order.
		fmt.Fprintf(&queries, "n%d.weft.local A\n", i*7919%w.names)
	}

	unbound := fmt.Sprintf(`server:
 directory: "%s"
 chroot: ""
 username: ""
 pidfile: ""
 use-syslog: no
 verbosity: 0
 interface: 127.0.0.1
 port: %s
 num-threads: 2
 so-reuseport: yes
 do-ip6: no
 minimal-responses: yes
 local-zone: "weft.local." static
%s
remote-control:
 control-enable: no
`, w.dir, port, local.String())
	corefile := fmt.Sprintf(".:%s {\n hosts %s {\n  ttl 1\n  no_reverse\n }\n}\n", port, w.path("hosts"))

	for name, text := range map[string]string{
		"hosts":        hosts.String(),
		"queries":      queries.String(),
		"unbound.conf": unbound,
		"Corefile":     corefile,
	} {
		if err := os.WriteFile(w.path(name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func address(i int) string { return fmt.Sprintf("10.%d.%d.%d", 32+i>>16, i>>8&255, i&255) }

func (w work) server(name, coredns string) *exec.Cmd {
	self, _ := os.Executable()
	switch name {
	case "weft":
		return exec.Command(self, "serve", w.path("hosts"))
	case "echo":
		return exec.Command(self, "echo", "-")
	case "unbound":
		return exec.Command("unbound", "-d", "-c", w.path("unbound.conf"))
	case "dnsmasq":
		return exec.Command(
			"dnsmasq",
			"--keep-in-foreground",
			"--conf-file=/dev/null",
			"--user=root",
			"--port="+port,
			"--listen-address=127.0.0.1",
			"--bind-interfaces",
			"--no-resolv",
			"--no-hosts",
			"--addn-hosts="+w.path("hosts"),
			"--local-ttl=1",
			"--pid-file=",
			"--cache-size=0",
		)
	default:
		return exec.Command(coredns, "-conf", w.path("Corefile"), "-quiet")
	}
}

type result struct {
	qps, cpu, p50, p99, mib float64
	lost                    float64
}

// start has a server run until stop is called; it answers, and its sockets have the buffers of all.
func (w work) start(name, coredns string) (pid int, stop func(), err error) {
	server := w.server(name, coredns)
	// The log is read only after the process has exited.
	var log strings.Builder
	server.Stdout, server.Stderr = &log, &log
	if err := server.Start(); err != nil {
		return 0, nil, err
	}
	stop = func() {
		server.Process.Kill()
		_ = server.Wait()
	}

	want := address(1)
	if name == "echo" {
		want = "" // a reply without an address
	}
	if err = ready(want); err == nil {
		err = setBuffers(server.Process.Pid)
	}
	if err != nil {
		stop()
		return 0, nil, fmt.Errorf("%w\n%s", err, log.String())
	}
	return server.Process.Pid, stop, nil
}

func (w work) measure(name, coredns string, seconds, rate int) (res result, err error) {
	pid, stop, err := w.start(name, coredns)
	if err != nil {
		return res, err
	}
	defer stop()

	perf := func(args ...string) (string, dnsperf, error) {
		args = append(
			[]string{
				"-s",
				"127.0.0.1",
				"-p",
				port,
				"-d",
				w.path("queries"),
				"-l",
				strconv.Itoa(seconds),
				"-t",
				"2",
				"-c",
				"16",
			},
			args...)
		out, err := exec.Command("dnsperf", args...).CombinedOutput()
		if err != nil {
			return "", dnsperf{}, fmt.Errorf("dnsperf: %w\n%s", err, out)
		}
		p, err := readDnsperf(string(out))
		return string(out), p, err
	}

	// The unthrottled run measures throughput and CPU time.
	before, err := measure.CPUTime(pid)
	if err != nil {
		return res, err
	}
	_, p, err := perf("-q", "400")
	if err != nil {
		return res, err
	}
	after, err := measure.CPUTime(pid)
	if err != nil {
		return res, err
	}
	res.qps, res.lost, res.cpu = p.perSecond, p.lost, (after-before).Seconds()/p.completed*1e6

	// The run at a fixed rate measures latency.
	out, _, err := perf("-q", "400", "-Q", strconv.Itoa(rate), "-v")
	if err != nil {
		return res, err
	}

	var took []float64
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) == 5 && f[0] == ">" {
			if s, err := strconv.ParseFloat(f[4], 64); err == nil {
				took = append(took, s*1e6)
			}
		}
	}
	slices.Sort(took)
	if len(took) == 0 {
		return res, fmt.Errorf("dnsperf told no latencies")
	}
	res.p50, res.p99 = took[len(took)/2], took[len(took)*99/100]

	res.mib, err = measure.Resident.MiB(pid)
	return res, err
}

// ready waits until the server gives a name the address that it is to have.
func ready(want string) error {
	var err error
	for range 200 {
		out, digErr := exec.Command("dig", "@127.0.0.1", "-p", port, "+time=1", "+tries=1", "+short",
			"n1.weft.local", "A").CombinedOutput()
		got := strings.TrimSpace(string(out))
		if digErr == nil && got == want {
			return nil
		}
		err = fmt.Errorf("the server is to answer %q, and dig says %q, %v", want, got, digErr)
		time.Sleep(100 * time.Millisecond)
	}
	return err
}
