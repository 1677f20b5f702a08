package main

import (
	"os/exec"
	"strings"
	"testing"
)

// said is the summary that dnsperf 2.10 prints when it exits.
const said = `[Status] Testing complete (interruption)

Statistics:

  Queries sent:         45402
  Queries completed:    45000 (99.11%)
  Queries lost:         401 (0.88%)
  Queries interrupted:  1 (0.00%)

  Response codes:       NOERROR 45000 (100.00%)
  Average packet size:  request 31, response 47
  Run time (s):         2.000000
  Queries per second:   22500.089617

  Average Latency (s):  0.000061 (min 0.000005, max 0.006198)
`

// A server that returns errors, or does not answer, gets no results.
func TestReadDnsperf(t *testing.T) {
	if p, err := readDnsperf(said); err != nil || p != (dnsperf{45402, 45000, 401, 2, 22500.089617}) {
		t.Errorf("%+v, %v", p, err)
	}

	for _, x := range []struct{ old, new, want string }{
		{"NOERROR 45000 (100.00%)", "REFUSED 45000 (100.00%)", "NOERROR"},
		{"NOERROR 45000 (100.00%)", "NOERROR 44999 (99.99%), SERVFAIL 1 (0.01%)", "NOERROR"},
		{"NOERROR 45000 (100.00%)", "SERVFAIL 1 (0.01%), NOERROR 44999 (99.99%)", "NOERROR"},
		{"NOERROR 45000 (100.00%)", "", "NOERROR"},
		{"45000 (99.11%)", "0 (0.00%)", "no question was answered"},
		{"Queries lost", "Lost", "Queries lost"},
	} {
		if _, err := readDnsperf(strings.Replace(said, x.old, x.new, 1)); err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%q: %v", x.new, err)
		}
	}
}

// A client that exited early, or whose queries were all answered, did not flood the server.
func TestGreedyClientMustSaturateServer(t *testing.T) {
	t.Run("client ends early", func(t *testing.T) {
		g, err := startGreedy(exec.Command("sh", "-c", "echo no server; exit 1"))
		if err != nil {
			t.Fatal(err)
		}
		<-g.ended
		_, err = g.stop()
		if want := "ended early"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("stop = %v, want an error that contains %q", err, want)
		}
		if want := "no server"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("stop = %v, want an error that contains %q", err, want)
		}
	})

	t.Run("client says nothing", func(t *testing.T) {
		// cat prints nothing when it is interrupted.
		g, err := startGreedy(exec.Command("cat"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := g.stop(); err == nil {
			t.Error("a client that says nothing has flooded")
		}
	})

	p, err := readDnsperf(said)
	if err != nil {
		t.Fatalf("readDnsperf: %v", err)
	}

	t.Run("queries are lost", func(t *testing.T) {
		if err := p.floods(); err != nil {
			t.Errorf("floods = %v, want nil", err)
		}
	})

	t.Run("no query is lost", func(t *testing.T) {
		p.lost = 0
		err := p.floods()
		if want := "22701 questions a second"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("floods = %v, want an error that contains %q", err, want)
		}
	})
}

func TestIsAnswer(t *testing.T) {
	const tail = "\x00\x00\x00\x00\x02n1\x04weft\x05local\x00\x00\x01\x00\x01"
	for what, x := range map[string]struct {
		packet string
		want   bool
	}{
		"an address":       {"\x12\x34\x85\x80\x00\x01\x00\x01" + tail, true},
		"refused":          {"\x12\x34\x81\x05\x00\x01\x00\x00" + tail, false},
		"failed with data": {"\x12\x34\x81\x82\x00\x01\x00\x01" + tail, false},
		"no address":       {"\x12\x34\x85\x80\x00\x01\x00\x00" + tail, false},
		"the question":     {"\x12\x34\x01\x00\x00\x01\x00\x01" + tail, false},
		"nothing":          {"", false},
	} {
		if got := isAnswer([]byte(x.packet)); got != x.want {
			t.Errorf("%s: %v", what, got)
		}
	}
}
