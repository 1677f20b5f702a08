package portmap

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestNextMapperTakesOver(t *testing.T) {
	elsewhere := Place{Host: home.Host, Gateway: home.Gateway.Next()}
	for name, c := range map[string]struct {
		next    Options
		at      Place
		removes bool // it only calls Remove
		damaged bool
		want    string
	}{
		"same settings":  {next: Options{Port: 6783}, at: home, want: "tcp6784 udp6784"},
		"another port":   {next: Options{Port: 7783}, at: home, want: "tcp7783 udp7783"},
		"disabled":       {next: Options{Port: 6783, Disabled: true}, at: home},
		"stopped":        {next: Options{Port: 6783}, at: home, removes: true},
		"moved":          {next: Options{Port: 6783, Disabled: true}, at: elsewhere, want: "tcp6784 udp6784"},
		"a damaged file": {next: Options{Port: 6783, Disabled: true}, at: home, damaged: true, want: "tcp6784 udp6784"},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "lease")
			gw := &fakeGateway{address: "11.0.0.1", taken: []uint16{6783}, expiry: map[string]time.Time{}}
			recordingMapper(gw, Options{Port: 6783}, file, home).renewLease(t.Context())
			gw.taken = nil
			if c.damaged {
				if err := os.WriteFile(file, []byte(`{"Speaker":7}`), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			next := recordingMapper(gw, c.next, file, c.at)
			var log strings.Builder
			next.opts.Log = slog.New(slog.NewTextHandler(&log, nil))
			if c.removes {
				next.Remove()
			} else {
				next.renewLease(t.Context())
			}
			if warned := strings.Contains(log.String(), "cannot read"); warned != c.damaged {
				t.Errorf("warned of a corrupt file: %v, want %v", warned, c.damaged)
			}
			if got := gw.ports(); got != c.want {
				t.Errorf("open ports: %q, want %q", got, c.want)
			}
		})
	}
}

// After a lease has run out, its port may be another host's.
func TestExpiredLeaseIsNotReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "lease")
		gw := &fakeGateway{address: "11.0.0.1", expiry: map[string]time.Time{}}
		recordingMapper(gw, Options{Port: 6783}, file, home).renewLease(t.Context())
		time.Sleep(leaseTime)
		recordingMapper(gw, Options{Port: 6783}, "", home).renewLease(t.Context()) // the other host

		recordingMapper(gw, Options{Port: 6783}, file, home).Remove()
		if got := gw.ports(); got != "tcp6783 udp6783" {
			t.Errorf("open ports: %q, want those of the other host", got)
		}
	})
}

func TestMappingOfFormerAddress(t *testing.T) {
	renumbered := Place{Host: home.Host.Next(), Gateway: home.Gateway}
	const old = "tcp6784 udp6784"
	for name, c := range map[string]struct {
		meanwhile func(*fakeGateway)
		places    []Place // at which it renews before it stops
		want      string
		warns     bool
	}{
		"released at the renewal":      {places: []Place{renumbered}},
		"released at the stop":         {},
		"after a time without address": {places: []Place{{}, renumbered}},
		"permanent, after a long sleep": {meanwhile: func(gw *fakeGateway) {
			gw.client, gw.permanent = home.Host, true
			time.Sleep(8 * time.Hour)
		}},
		"expired, and perhaps taken over": {want: old, meanwhile: func(*fakeGateway) { time.Sleep(8 * time.Hour) }},
		"now another host's":              {want: old, meanwhile: func(gw *fakeGateway) { gw.client = home.Host.Prev() }},
		"another network's gateway":       {want: old, meanwhile: func(gw *fakeGateway) { gw.address = "11.0.0.2" }},
		"the gateway refuses":             {want: old, warns: true, meanwhile: func(gw *fakeGateway) { gw.keeps = true }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				gw := &fakeGateway{address: "11.0.0.1", taken: []uint16{6783}, lease: 24 * time.Hour, expiry: map[string]time.Time{}}
				m := recordingMapper(gw, Options{Port: 6783}, filepath.Join(t.TempDir(), "lease"), home)
				var log strings.Builder
				m.opts.Log = slog.New(slog.NewTextHandler(&log, nil))
				m.renewLease(t.Context())
				gw.taken = nil

				if c.meanwhile != nil {
					c.meanwhile(gw)
				}
				for _, at := range c.places {
					m.opts.Place = func() Place { return at }
					m.renewLease(t.Context())
				}
				m.opts.Place = func() Place { return renumbered }
				m.Remove()

				if got := gw.ports(); got != c.want {
					t.Errorf("open ports: %q, want %q", got, c.want)
				}
				if warned := strings.Contains(log.String(), "delete it on the gateway"); warned != c.warns {
					t.Errorf("warned of a mapping that stays: %t, want %t", warned, c.warns)
				}
			})
		})
	}
}

func recordingMapper(gw *fakeGateway, o Options, file string, at Place) *Mapper {
	o.File = file
	o.Place = func() Place { return at }
	o.Changed = func() {}
	o.Log = slog.New(slog.DiscardHandler)
	m := New(o)
	m.protocols = []connectFunc{gw.speak}
	return m
}

func FuzzLoadRecord(f *testing.F) {
	file := filepath.Join(f.TempDir(), "lease")
	m := recordingMapper(&fakeGateway{address: "11.0.0.1", expiry: map[string]time.Time{}}, Options{Port: 6783}, file, home)
	m.renewLease(f.Context())
	saved, err := os.ReadFile(file)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(saved)
	f.Add([]byte(`{"Speaker":-1,"Outside":"11.0.0.1:6783"}`))

	f.Fuzz(func(t *testing.T, in []byte) {
		if err := os.WriteFile(file, in, 0o600); err != nil {
			t.Fatal(err)
		}
		if r := m.loadRecord(); r.Speaker < 0 || r.Speaker >= len(m.protocols) {
			t.Errorf("loaded protocol %d of %d", r.Speaker, len(m.protocols))
		}
	})
}
