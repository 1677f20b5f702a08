package port53

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// fakeHost has a program on each listed port, until that much time has passed.
func fakeHost(heldFor map[uint16]time.Duration, rewriting error) system {
	var now time.Duration
	holder := func(port uint16) string {
		if now < heldFor[port] {
			return "dnsmasq (pid 7)"
		}
		return ""
	}
	none := func() string { return "" }
	return system{holder, none, func(d time.Duration) { now += d }, func(uint16) error { return rewriting }}
}

func TestDecide(t *testing.T) {
	for name, tt := range map[string]struct {
		o                 Options
		held              time.Duration
		known             bool
		leaves, remembers bool
	}{
		"no conflict":      {o: Options{Mode: Auto}},
		"brief conflict":   {o: Options{Mode: Auto}, held: 1900 * time.Millisecond},
		"conflict":         {o: Options{Mode: Auto}, held: time.Hour, leaves: true, remembers: true},
		"earlier conflict": {o: Options{Mode: Auto}, known: true, leaves: true, remembers: true},
		"leave":            {o: Options{Mode: Leave}, leaves: true},
		"take":             {o: Options{Mode: Take}, held: time.Hour, known: true},
		"node":             {o: Options{Mode: Auto, Node: true}, held: time.Hour},
		"node with leave":  {o: Options{Mode: Leave, Node: true}, leaves: true},
		"explicit address": {o: Options{Mode: Leave, Explicit: true}, known: true, remembers: true},
		"without DNS":      {o: Options{Mode: Auto, NoDNS: true}, held: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			tt.o.StateDir = t.TempDir()
			path := filepath.Join(tt.o.StateDir, File)
			if tt.known {
				os.WriteFile(path, nil, 0o600)
			}

			d := fakeHost(map[uint16]time.Duration{53: tt.held}, nil).decide(tt.o)
			if (d.Reason != "") != tt.leaves || (d.SocketPort != 0) != tt.leaves || d.Problem() != nil {
				t.Errorf("got %+v; want to leave the port: %t", d, tt.leaves)
			}
			if _, err := os.Stat(path); (err == nil) != tt.remembers {
				t.Errorf("stat returns %v; want the file: %t", err, tt.remembers)
			}
		})
	}
}

func TestLeavesPortWithoutRedirect(t *testing.T) {
	for cause, s := range map[string]system{
		"no nft_socket":                 fakeHost(nil, errors.New("no nft_socket")),
		"port 253 is in use by dnsmasq": fakeHost(map[uint16]time.Duration{socketPort: time.Hour}, nil),
	} {
		d := s.decide(Options{Mode: Leave})
		if d.Reason == "" {
			t.Errorf("%s: the decision has no reason", cause)
		}
		if d.SocketPort != 0 {
			t.Errorf("%s: SocketPort = %v, want 0", cause, d.SocketPort)
		}
		if d.Unserved == nil {
			t.Errorf("%s: Unserved = nil, want the cause", cause)
		} else if !strings.Contains(d.Problem().Error(), cause) {
			t.Errorf("%s: problem = %q, want it to contain %q", cause, d.Problem().Error(), cause)
		}
	}
}

func TestLeavesPortIfConflictCannotBeRecorded(t *testing.T) {
	o := Options{Mode: Auto, StateDir: filepath.Join(t.TempDir(), "missing")}
	d := fakeHost(map[uint16]time.Duration{53: time.Hour}, nil).decide(o)
	if d.SocketPort == 0 || !errors.Is(d.Problem(), os.ErrNotExist) {
		t.Errorf("got %+v, want another port and the write error", d)
	}
}

func TestPerAddressServerCountsOnlyWithRedirect(t *testing.T) {
	for name, tt := range map[string]struct {
		s      system
		node   bool
		leaves bool
	}{
		"redirect works":  {s: fakeHost(nil, nil), leaves: true},
		"node":            {s: fakeHost(nil, nil), node: true},
		"no nft_socket":   {s: fakeHost(nil, errors.New("no nft_socket"))},
		"port 253 in use": {s: fakeHost(map[uint16]time.Duration{socketPort: time.Hour}, nil)},
	} {
		tt.s.perAddressHolder = func() string { return "named (pid 7)" }
		o := Options{Mode: Auto, StateDir: t.TempDir(), Node: tt.node}

		d := tt.s.decide(o)
		if strings.Contains(d.Reason, "named") != tt.leaves || (d.SocketPort != 0) != tt.leaves || d.Problem() != nil {
			t.Errorf("%s: got %+v; want to leave the port: %t", name, d, tt.leaves)
		}
		if _, err := os.Stat(filepath.Join(o.StateDir, File)); (err == nil) != tt.leaves {
			t.Errorf("%s: stat returns %v; want the file: %t", name, err, tt.leaves)
		}
	}
}
