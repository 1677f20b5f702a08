package expose

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/host"
)

// fakeResolved models systemd-resolved and resolvectl.
type fakeResolved struct {
	t        *testing.T
	stopped  bool
	upstream []netip.Addr
	servers  string              // of the other interfaces, as `resolvectl dns` prints them
	rejects  string              // a verb that fails
	link     map[string][]string // the settings of weft's interface, by verb

	checks, writes int
}

func newFakeResolved(t *testing.T, o Options) (*fakeResolved, *Exposer) {
	t.Helper()
	f := &fakeResolved{
		t:        t,
		upstream: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		servers:  "192.0.2.1",
		link:     map[string][]string{},
	}
	o.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	e := &Exposer{opts: o, resolver: newResolver(o)}
	e.resolver.upstreamServers = f.behind
	e.resolver.resolvectl = f.ctl
	return f, e
}

func (f *fakeResolved) behind() ([]netip.Addr, error) {
	f.checks++
	if f.stopped {
		return nil, errors.New("systemd-resolved does not answer")
	}
	return f.upstream, nil
}

func (f *fakeResolved) ctl(_ context.Context, args ...string) ([]string, error) {
	switch {
	case f.stopped:
		f.t.Error("resolvectl has started a stopped service")
	case args[0] == f.rejects:
		return nil, errors.New("rejected")
	case len(args) == 1:
		return strings.Fields("Global: Link 2 (eth0): " + f.servers), nil
	case args[1] != host.ExposedLink:
		f.t.Errorf("resolvectl %q concerns another interface", args)
	case args[0] == "status" && f.link["dnsovertls"] == nil: // as with DNSOverTLS=yes in resolved.conf
		return slices.Concat([]string{"+DNSOverTLS"}, f.link["dns"], f.link["domain"]), nil
	case args[0] == "status":
		return slices.Concat(f.link["dns"], f.link["domain"]), nil
	default:
		f.writes++
		f.link[args[0]] = args[2:]
	}

	restricted := f.link["domain"] != nil && slices.Equal(f.link["default-route"], []string{"no"})
	if f.link["dns"] != nil && !restricted {
		f.t.Errorf("after resolvectl %q, weft gets the queries for other names", args)
	}
	return nil, nil
}

func TestResolverRoutesOnlyMeshDomains(t *testing.T) {
	for domain, want := range map[string][]string{
		"weft.local":   {"169.254.53.3:253", "~weft.local", "~weft.internal"},
		"mesh.example": {"169.254.53.3:253", "~mesh.example"},
	} {
		f, e := newFakeResolved(t, Options{Domain: domain})
		for _, erased := range []string{"dns", "nothing", "dns"} {
			delete(f.link, erased)
			f.writes = 0
			err := e.resolver.applySettings(t.Context())
			if got := slices.Concat(f.link["dns"], f.link["domain"]); err != nil || !slices.Equal(got, want) {
				t.Errorf("got %q, %v, want %q", got, err, want)
			}
			if erased == "nothing" && f.writes > 0 {
				t.Error("correct settings were rewritten")
			}
		}
	}
}

func TestResolverDisablesTLSAgain(t *testing.T) {
	f, e := newFakeResolved(t, Options{Domain: "weft.local"})
	for range 2 {
		delete(f.link, "dnsovertls")
		if err := e.resolver.applySettings(t.Context()); err != nil || f.link["dnsovertls"] == nil {
			t.Errorf("got %v and the settings %v, want no DNS over TLS", err, f.link)
		}
	}
}

func TestResolverSetsNoServerAfterFailure(t *testing.T) {
	for _, verb := range []string{"default-route", "dnssec", "domain"} {
		f, e := newFakeResolved(t, Options{Domain: "weft.local"})
		f.rejects = verb
		if err := e.resolver.applySettings(t.Context()); err == nil || f.link["dns"] != nil {
			t.Errorf("%s fails: got %v and the settings %v, want an error and no server", verb, err, f.link)
		}
	}
}

// The exposer has neither a host nor a state file, so any change would panic.
func TestResolverRefusalChangesNothing(t *testing.T) {
	const loopback = "--publish 127.0.0.1:"
	for name, tt := range map[string]struct {
		o     Options
		fault func(*fakeResolved)
		hint  string
	}{
		"a node":                {o: Options{Node: true}, hint: loopback},
		"no DNS server":         {o: Options{NoHostDNS: true}, hint: "--no-dns"},
		"no systemd-resolved":   {fault: func(f *fakeResolved) { f.stopped = true }, hint: loopback},
		"no resolvectl":         {fault: func(f *fakeResolved) { f.rejects = "dns" }, hint: loopback},
		"only fallback servers": {fault: func(f *fakeResolved) { f.servers = "" }, hint: "DNS="},
	} {
		f, e := newFakeResolved(t, tt.o)
		if tt.fault != nil {
			tt.fault(f)
		}

		_, err := e.exposeUnlessNode(t.Context(), Request{DNS: true})
		if got := api.Describe(err); !strings.Contains(got, tt.hint) || f.writes > 0 {
			t.Errorf("%s: got %q after %d changes, want a hint with %q", name, got, f.writes, tt.hint)
		}
	}
}

func TestResolverAcceptsEveryFormOfServer(t *testing.T) {
	f, e := newFakeResolved(t, Options{})
	for _, f.servers = range []string{"192.0.2.1:853#dns.example", "fe80::1%2", "[2001:db8::1]:53%eth0#dns.example"} {
		if err := e.resolver.checkUsable(t.Context()); err != nil {
			t.Errorf("%s: %v", f.servers, err)
		}
	}
}

func TestResolverWarnsOfManualServer(t *testing.T) {
	f, e := newFakeResolved(t, Options{})
	for want := range 2 {
		if got := e.resolver.warnings(); len(got) != want {
			t.Errorf("with the servers %v: got %q, want %d warnings", f.upstream, got, want)
		}
		f.upstream = append(f.upstream, host.BridgeAddr)
	}
}

// Run calls restoreDNS every second while another exposure fails.
func TestResolverIsNotCheckedWithEveryRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tt := range []struct {
			stopped         bool
			checks, retries int
		}{
			{stopped: false, checks: 6},
			{stopped: true, checks: quickAttempts + 5, retries: quickAttempts - 1},
		} {
			f, e := newFakeResolved(t, Options{Domain: "weft.local"})
			f.stopped = tt.stopped
			e.setExposure(host.Exposure{DNS: true})

			retries := 0
			for range 60 {
				if !e.restoreDNS(t.Context(), settings{}) {
					retries++
				}
				time.Sleep(retryDelay)
			}
			if f.checks != tt.checks || retries != tt.retries {
				t.Errorf("got %d checks and %d quick retries in a minute, want %+v", f.checks, retries, tt)
			}
		}
	})
}
