package integration

import (
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// accessContender is a host with one rule set, and what was measured between two of its workloads.
type accessContender struct {
	name           string
	client         *workload
	server         string
	connect, gbits []float64
}

// TestAccessBench compares connect time and throughput under one allowed pair and under 10,000. Both ends are on one
// host, so no encryption hides the cost of the rules.
func TestAccessBench(t *testing.T) {
	testenv.Bench(t, "bench-access")
	lab := newLab(t)
	all := []*accessContender{
		newAccessContender(t, lab, "no-rules", "", 1, 1),
		newAccessContender(t, lab, "one-port", "api:5201", 1, 1),
		newAccessContender(t, lab, "many-port", "api:5201", 1000, 10),
		newAccessContender(t, lab, "one-range", "api:5200-5299", 1, 1),
		newAccessContender(t, lab, "many-range", "api:5200-5299", 1000, 10),
	}

	for round := range testenv.Size(t, 201) {
		for i := range all {
			c := all[(round+i)%len(all)]
			if err := c.client.Do(c.measure); err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
		}
	}

	for _, c := range all {
		t.Logf("%-10s connect %5.1f µs, throughput %5.2f Gbit/s", c.name, middle(c.connect), middle(c.gbits))
	}
	for _, pair := range [][]*accessContender{all[1:3], all[3:5]} {
		one, many := pair[0], pair[1]
		connect, gbits := middleRatio(many.connect, one.connect), middleRatio(many.gbits, one.gbits)
		t.Logf("%s against %s: connect %+.1f %%, throughput %+.1f %%", many.name, one.name, 100*connect-100, 100*gbits-100)
		if testenv.ChecksTiming() && (connect > 1.1 || gbits < 0.9) {
			t.Errorf("%s is more than 10 %% slower", many.name)
		}
	}
}

// newAccessContender registers the name api for the given number of sources, and applies the rule to each target.
func newAccessContender(t *testing.T, lab *netlab.Lab, name, rule string, sources, targets int) *accessContender {
	h := newHosts(t, lab, netlab.HostOptions{}, name)[0]
	do(t, h, "launch")
	contender := &accessContender{name: name, client: attachWorkload(t, h, "api")}

	others := []string{"dns-add", "-h", "api.weft.local"}
	for i := range sources - 1 {
		others = append(others, fmt.Sprintf("10.40.%d.%d", i/100, 1+i%100*2))
	}
	if sources > 1 {
		do(t, h, others...)
	}

	var server *workload
	for i := range targets {
		server = attachWorkload(t, h, fmt.Sprint("db", i))
		if rule != "" {
			do(t, h, "attach", "--allow", rule, server.container)
		}
	}
	if rule != "" {
		explains(t, h, others[len(others)-1], server.addr+":5201", true, "by the rule "+rule)
	}

	var l net.Listener
	if err := server.Do(func() (err error) { l, err = net.Listen("tcp4", ":5201"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		b := make([]byte, 1<<20)
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			for err == nil {
				_, err = conn.Read(b)
			}
			conn.Close()
		}
	}()

	contender.server = server.addr + ":5201"
	return contender
}

// measure times 20 connections and one transfer of 8 MiB.
func (c *accessContender) measure() error {
	var times []float64
	for range 20 {
		began := time.Now()
		conn, err := net.Dial("tcp4", c.server)
		if err != nil {
			return err
		}
		times = append(times, float64(time.Since(began))/float64(time.Microsecond))
		// A reset leaves no socket in TIME_WAIT to slow later rounds.
		conn.(*net.TCPConn).SetLinger(0)
		conn.Close()
	}

	conn, err := net.Dial("tcp4", c.server)
	if err != nil {
		return err
	}
	defer conn.Close()

	const blocks = 8
	block, began := make([]byte, 1<<20), time.Now()
	for range blocks {
		if _, err := conn.Write(block); err != nil {
			return err
		}
	}
	conn.(*net.TCPConn).CloseWrite()
	_, err = io.Copy(io.Discard, conn)

	c.gbits = append(c.gbits, float64(8*blocks*len(block))/float64(time.Since(began)))
	c.connect = append(c.connect, middle(times))
	return err
}

func middle(xs []float64) float64 { return slices.Sorted(slices.Values(xs))[len(xs)/2] }

// middleRatio compares round by round, which cancels slow changes of the machine's load.
func middleRatio(a, b []float64) float64 {
	ratios := make([]float64, len(a))
	for i := range a {
		ratios[i] = a[i] / b[i]
	}
	return middle(ratios)
}
