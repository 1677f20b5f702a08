package main

import (
	"fmt"
	"strings"
	"testing"

	"weft/dev/bench/measure"
)

func TestOnlyRegressionsFail(t *testing.T) {
	goals := []goal{{stream1, "other", 2, 1.5}, {pingLoad, "other", 0.4, 0.6}, {memory, "absent", 0.1, 0.2}}
	for _, c := range []struct {
		stream, ping             float64
		met, missed, regressions int
	}{
		{2, 0.4, 2, 0, 0},
		{1.5, 0.6, 0, 2, 0},
		{1.4, 0.3, 1, 1, 1},
		{1.4, 0.7, 0, 2, 2},
	} {
		ours, other := result{stream1: c.stream, pingLoad: c.ping}, result{stream1: 1, pingLoad: 1}
		outlier := result{pingLoad: 100}
		both := comparison{{"weft", []result{ours, outlier, ours}}, {"other", []result{other, other, other}}}

		var out strings.Builder
		err := both.judge(&out, "case", goals)
		if strings.Count(out.String(), "met ") != c.met || strings.Count(out.String(), "missed ") != c.missed ||
			strings.Count(fmt.Sprint(err), "regression") != c.regressions {
			t.Errorf("%+v: printed %q and returned %v", c, &out, err)
		}
	}
}

func TestGoalWithoutTarget(t *testing.T) {
	both := comparison{{"weft", []result{{stream1: 1.3}}}, {"other", []result{{stream1: 1}}}}
	var out strings.Builder
	err := both.judge(&out, "case", []goal{{stream1, "other", 0, 1.4}})
	if want := "missed  case: TCP Gbit/s is 1.30 of other's (limit: at least 1.4)\n\n"; err == nil || out.String() != want {
		t.Errorf("printed %q and returned %v", &out, err)
	}
}

func TestRatiosAreComputedPerRound(t *testing.T) {
	a, b := row{path: "a"}, row{path: "b"}
	for _, busy := range []float64{1, 5, 3} { // load slows both paths equally
		a.rounds, b.rounds = append(a.rounds, result{pingIdle: 2 * busy}), append(b.rounds, result{pingIdle: busy})
	}
	if got, want := a.to(b, pingIdle), (measure.Spread{Min: 2, Median: 2, Max: 2}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestMedianPing(t *testing.T) {
	got, err := medianPing(`PING 10.99.2.2 (10.99.2.2) 56(84) bytes of data.
64 bytes from 10.99.2.2: icmp_seq=1 ttl=62 time=1.25 ms
64 bytes from 10.99.2.2: icmp_seq=2 ttl=62 time=0.031 ms
64 bytes from 10.99.2.2: icmp_seq=3 ttl=62 time=0.250 ms

--- 10.99.2.2 ping statistics ---
3 packets transmitted, 3 received, 0% packet loss, time 20ms
`)
	if err != nil || got != 250 {
		t.Errorf("got %v, %v, want 250", got, err)
	}

	if got, err := medianPing("3 packets transmitted, 0 received, 100% packet loss, time 20ms\n"); err == nil {
		t.Errorf("got %v without an answer", got)
	}
}
