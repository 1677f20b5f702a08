package dockersetup

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"weft/docker"
)

// networkEngine is a fake Docker daemon that has networks with weft's driver, and knows other networks only by name.
type networkEngine struct {
	weft   []map[string]any
	others []string
	made   []string
}

func (e *networkEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Api-Version", "1.44")
	w.Header().Set("Content-Type", "application/json")
	_, name, _ := strings.Cut(r.URL.Path, "/networks/")
	known := func() bool {
		for _, n := range e.weft {
			if n["Name"] == name {
				return true
			}
		}
		return slices.Contains(e.others, name)
	}

	var answer any = map[string]string{}
	switch {
	case strings.HasSuffix(r.URL.Path, "/_ping"):
		return
	case strings.HasSuffix(r.URL.Path, "/networks"):
		answer = e.weft
	case name == "create":
		var q struct{ Name string }
		_ = json.NewDecoder(r.Body).Decode(&q)
		e.made = append(e.made, q.Name)
		w.WriteHeader(http.StatusCreated)
	case !known():
		http.Error(w, `{"message":"no such network"}`, http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(answer)
}

// anyPool is a driver that accepts every subnet.
type anyPool struct{ Driver }

func (anyPool) Pool(_ context.Context, subnet netip.Prefix) (netip.Prefix, error) { return subnet, nil }

// defaultSpace is the address space of a mesh with the default range.
type defaultSpace struct{}

func (defaultSpace) Range() netip.Prefix           { return netip.MustParsePrefix("10.32.0.0/12") }
func (s defaultSpace) DefaultSubnet() netip.Prefix { return s.Range() }

// Containers are connected to weft's own networks, and not to a user's network with the same subnet.
func TestNetworkOfProxy(t *testing.T) {
	network := func(name, subnet string, internal bool) map[string]any {
		return map[string]any{"Name": name, "Internal": internal, "IPAM": map[string]any{"Config": []any{map[string]string{"Subnet": subnet}}}}
	}

	for _, tt := range []struct {
		what, subnet, want, made string
		weft                     []map[string]any
		others                   []string
		conflict                 bool
	}{
		{what: "it is there", subnet: "10.32.0.0/12", want: "weft", weft: []map[string]any{network("weft", "10.32.0.0/12", false)}},
		{what: "it is not there yet", subnet: "10.32.0.0/12", want: "weft", made: "weft"},
		{what: "another subnet", subnet: "10.32.3.0/24", want: "weft-10.32.3.0-24", weft: []map[string]any{network("weft-10.32.3.0-24", "10.32.3.0/24", false)}},
		{what: "a user's network has the subnet", subnet: "10.32.3.0/24", want: "weft-10.32.3.0-24", made: "weft-10.32.3.0-24", weft: []map[string]any{network("shop", "10.32.3.0/24", false), network("inner", "10.32.3.0/24", true)}},
		{what: "the name is another driver's", subnet: "10.32.0.0/12", others: []string{"weft"}, conflict: true},
		{what: "the name is another subnet's", subnet: "10.32.0.0/12", weft: []map[string]any{network("weft", "10.32.3.0/24", false)}, conflict: true},
		{what: "it has no way out", subnet: "10.32.0.0/12", weft: []map[string]any{network("weft", "10.32.0.0/12", true)}, conflict: true},
	} {
		engine := &networkEngine{weft: tt.weft, others: tt.others}
		server := httptest.NewUnstartedServer(engine)
		server.Listener.Close()
		socket := filepath.Join(t.TempDir(), "docker.sock")
		var err error
		if server.Listener, err = net.Listen("unix", socket); err != nil {
			t.Fatal(err)
		}
		server.Start()

		log := slog.New(slog.NewTextHandler(t.Output(), nil))
		client, err := docker.New(docker.Options{Host: "unix://" + socket, Log: log})
		if err != nil {
			t.Fatal(err)
		}
		nw := NewNetwork(NetworkOptions{Log: log, Docker: client, Driver: anyPool{}, Space: defaultSpace{}})

		got, err := NewProxy(nw, ProxyOptions{}).ensureSubnetNetwork(t.Context(), netip.MustParsePrefix(tt.subnet))
		_, conflict := errors.AsType[*otherNetworkError](err)
		if conflict != tt.conflict {
			t.Errorf("%s: error = %v, want a conflict: %v", tt.what, err, tt.conflict)
		}
		if err != nil && !conflict {
			t.Errorf("%s: unexpected error: %v", tt.what, err)
		}
		if err == nil && got != tt.want {
			t.Errorf("%s: network = %q, want %q", tt.what, got, tt.want)
		}
		if made := strings.Join(engine.made, " "); made != tt.made {
			t.Errorf("%s: made %q, want %q", tt.what, made, tt.made)
		}
		server.Close()
	}
}

// While Docker is down, its socket is free. The proxy must not take it, even by a path like /var/run, which is a link.
func TestProxyRefusesDockersSocket(t *testing.T) {
	dir := t.TempDir()
	run, link := filepath.Join(dir, "run"), filepath.Join(dir, "link")
	if err := errors.Join(os.Mkdir(run, 0o755), os.Symlink(run, link)); err != nil {
		t.Fatal(err)
	}
	client, err := docker.New(docker.Options{Host: "unix://" + run + "/d.sock"})
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{docker: client, log: slog.New(slog.DiscardHandler)}

	for path, refused := range map[string]bool{run + "/d.sock": true, link + "/d.sock": true, link + "/w.sock": false} {
		l, err := p.listenOn(t.Context(), "unix://"+path)
		if err == nil {
			_ = l.Close()
		}
		if (err != nil) != refused || (refused && !strings.Contains(err.Error(), "Docker's own socket")) {
			t.Errorf("listen on %s: %v; want it refused: %t", path, err, refused)
		}
	}
}
