package dockersetup

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/docker"
)

// timedDocker is a driver whose Docker answers from one time until another.
type timedDocker struct {
	Driver
	from, until time.Time
}

func (d timedDocker) DockerIsUp() bool {
	return !time.Now().Before(d.from) && time.Now().Before(d.until)
}

type unjoinedSpace struct{ Space }

func (unjoinedSpace) DefaultSubnet() netip.Prefix { return netip.Prefix{} }

func TestAwait(t *testing.T) {
	const second, never = time.Second, time.Hour
	errRefused := errors.New("pool overlaps")
	for name, tt := range map[string]struct {
		opts              NetworkOptions
		up, down, created time.Duration // when Docker starts and stops to answer, and has the network
		failure           error
		wait              time.Duration
		want              error
	}{
		"a quick Docker":     {down: never, created: second, wait: second},
		"a busy Docker":      {down: never, created: 90 * second, wait: 90 * second},
		"a hung Docker":      {down: never, created: never, wait: 120 * second, want: errSlowDocker},
		"a refusal":          {down: never, created: never, failure: errRefused, wait: 5 * second, want: errRefused},
		"a quick retry":      {down: never, created: second, failure: errRefused, wait: second},
		"a Docker that ends": {down: 20 * second, created: never, wait: 20 * second},
		"no Docker":          {up: never, created: never},
		"no plugin":          {opts: NetworkOptions{NoPlugin: true}, down: never, created: never},
		"no mesh yet":        {opts: NetworkOptions{Space: unjoinedSpace{}}, down: never, created: never},
		"a Docker that starts later": {
			opts: NetworkOptions{DockerPending: true}, up: never, created: never, wait: 5 * second, want: errSlowDocker,
		},
		"a Docker that starts at once": {
			opts: NetworkOptions{DockerPending: true}, up: 2 * second, down: never, created: 30 * second, wait: 30 * second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				tt.opts.Driver = timedDocker{from: began.Add(tt.up), until: began.Add(tt.down)}
				if tt.opts.Space == nil {
					tt.opts.Space = defaultSpace{}
				}
				nw := NewNetwork(tt.opts)
				if tt.failure != nil {
					nw.failure.Store(&tt.failure)
				}
				defer time.AfterFunc(tt.created, func() { nw.defaultCreated.Store(true) }).Stop()

				err := nw.Await(t.Context())
				if waited := time.Since(began).Truncate(second); waited != tt.wait || !errors.Is(err, tt.want) {
					t.Errorf("Await = %v after %v, want %v after %v", err, waited, tt.want, tt.wait)
				}
			})
		})
	}
}

// A launch must not wait two minutes for a Docker that has refused the network.
func TestRefusalIsRecorded(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", "1.44")
		if !strings.HasSuffix(r.URL.Path, "/_ping") {
			http.Error(w, "not authorized", http.StatusForbidden)
		}
	}))
	defer engine.Close()

	client, err := docker.New(docker.Options{Host: "tcp://" + engine.Listener.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	nw := NewNetwork(NetworkOptions{Log: log, Docker: client, Driver: runningDocker{}, Space: defaultSpace{}})

	nw.ensureDefault(t.Context())
	if got := nw.failure.Load(); got == nil || !strings.Contains((*got).Error(), "not authorized") {
		t.Errorf("the failure is %v, want Docker's refusal", got)
	}
}
