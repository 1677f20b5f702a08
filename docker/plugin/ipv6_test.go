package plugin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// dualStackBackend has dual-stack networks in 10.32.0.0/16. The endpoint "default" is dual-stack on any network.
type dualStackBackend struct {
	fakeBackend
	unable error

	mu       sync.Mutex
	released []netip.Addr
}

func (b *dualStackBackend) CheckIPv6() error             { return b.unable }
func (*dualStackBackend) EndpointHasIPv6(id string) bool { return id == "default" }

func (*dualStackBackend) IsDualStack(subnet netip.Prefix) bool { return subnet.Addr().As4()[1] == 32 }

func (*dualStackBackend) RequestAddress(_ context.Context, subnet, _ netip.Prefix, _ netip.Addr, _ string) (netip.Prefix, error) {
	return netip.PrefixFrom(subnet.Addr().Next(), subnet.Bits()), nil
}

func (b *dualStackBackend) Release(_ context.Context, addr netip.Addr) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.released = append(b.released, addr)
	return nil
}

func dualStackServer(t *testing.T) (*dualStackBackend, func(call, body string) string) {
	b := &dualStackBackend{t: t}
	h := (&Server{Driver: b, Log: slog.New(slog.DiscardHandler)}).Handler()
	return b, func(call, body string) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/"+call, strings.NewReader(body)))
		return strings.TrimSpace(w.Body.String())
	}
}

func TestDualStackCalls(t *testing.T) {
	backend, call := dualStackServer(t)
	const (
		pool, address = "IpamDriver.RequestPool", "IpamDriver.RequestAddress"
		network       = "NetworkDriver.CreateNetwork"
		endpoint      = "NetworkDriver.CreateEndpoint"
		ipv4Data      = `"IPv4Data":[{"AddressSpace":"weft","Pool":"10.32.1.0/24"}]`
		ipv6Data      = `"NetworkID":"n","IPv6Data":[{"AddressSpace":"weft","Pool":"fd00::/96"}]`
	)

	for _, c := range []struct{ call, body, want string }{
		{pool, `{"V6":true}`, `"fd00::a9fe:3501/128"},"Pool":"fd00::/96","PoolID":"ipv6"}`},
		{pool, `{"V6":true,"Pool":"fd00::/96"}`, `"PoolID":"ipv6"`},
		{pool, `{"V6":true,"Pool":"fd07::/64"}`, "do not support a custom IPv6 subnet"},
		{network, `{` + ipv6Data + `,` + ipv4Data + `}`, `{}`},
		{network, `{` + ipv6Data + `}`, "cannot be IPv6-only"},
		{network, `{` + ipv6Data + `,` + ipv4Data + `,"Options":{"` + optionGeneric + `":{"` + optionMTU + `":"1279"}}}`,
			"IPv6 requires an MTU of at least 1280"},

		{address, `{"PoolID":"10.32.1.0/24"}`, `{"Address":"10.32.1.1/24"}`},
		{address, `{"PoolID":"10.33.1.0/24"}`, `{"Address":"10.33.1.1/24"}`}, // an IPv4-only network does not wait
		{address, `{"PoolID":"ipv6"}`, `{"Address":"fd00::a20:101/120"}`},
		{address, `{"PoolID":"ipv6"}`, "start it again"},
		{address, `{"PoolID":"10.32.2.0/24"}`, `{"Address":"10.32.2.1/24"}`},
		{address, `{"PoolID":"ipv6","Address":"fd00::7"}`, "do not support --ip6"},
		{"IpamDriver.ReleaseAddress", `{"Address":"fd00::a20:101"}`, `{}`},

		{endpoint, `{"NetworkID":"n","EndpointID":"e","Interface":{"Address":"10.32.1.1/24","AddressIPv6":"fd00::a20:101/120"}}`, `{}`},
		{endpoint, `{"NetworkID":"n","EndpointID":"e","Interface":{"Address":"10.32.1.1/24","AddressIPv6":"fd00::a20:102/120"}}`, "start it again"},
		{endpoint, `{"NetworkID":"n","EndpointID":"e","Interface":{"Address":"10.33.1.1/24"}}`, `{}`},
		{endpoint, `{"NetworkID":"n","EndpointID":"default","Interface":{"Address":"10.33.1.1/24"}}`,
			`{"Interface":{"AddressIPv6":"fd00::a21:101/120"}}`},
	} {
		if got := call(c.call, c.body); !strings.Contains(got, c.want) {
			t.Errorf("%s %s:\n got %s\nwant %s", c.call, c.body, got, c.want)
		}
	}
	if got := fmt.Sprint(backend.released); got != "[10.32.2.1]" {
		t.Errorf("released %s, want only the address of the refused endpoint", got)
	}

	backend.unable = errors.New("no forwarding")
	if got := call(pool, `{"V6":true}`); got != `{"Error":"no forwarding"}` {
		t.Errorf("a host that cannot forward answers %s", got)
	}
}

func TestConcurrentEndpointsGetTheirOwnIPv6Address(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, call := dualStackServer(t)
		// Docker crashes after this request.
		call("IpamDriver.RequestAddress", `{"PoolID":"10.32.99.0/24"}`)

		began := time.Now()
		var endpoints sync.WaitGroup
		for i := 1; i <= 9; i++ {
			endpoints.Go(func() {
				call("IpamDriver.RequestAddress", fmt.Sprintf(`{"PoolID":"10.32.%d.0/24"}`, i))
				time.Sleep(time.Millisecond)
				// IPv6 is disabled in this container.
				if i == 5 {
					call("NetworkDriver.CreateEndpoint",
						`{"NetworkID":"n","EndpointID":"e","Interface":{"Address":"10.32.5.1/24"}}`)
					return
				}
				want := fmt.Sprintf(`{"Address":"fd00::a20:%d01/120"}`, i)
				if got := call("IpamDriver.RequestAddress", `{"PoolID":"ipv6"}`); got != want {
					t.Errorf("got %s, want %s", got, want)
				}
			})
		}
		endpoints.Wait()
		if took := time.Since(began); took != pairingTimeout+9*time.Millisecond {
			t.Errorf("took %v of virtual time", took)
		}
	})
}
