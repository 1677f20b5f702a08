package attach

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/docker"
	"weft/ipam"
	"weft/router/attach/endpoints"
)

// listedEngine is a model of Docker's list of containers, on the network weft. It blocks inspections of those that are
// starting.
type listedEngine struct {
	mu       sync.Mutex
	all      []listedContainer
	requests int
}

type listedContainer struct {
	id, project, name, state string
	starting                 bool
}

func (e *listedEngine) set(all ...listedContainer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.all, e.requests = all, 0
}

func (e *listedEngine) asked() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.requests
}

func (e *listedEngine) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	w.Header().Set("Api-Version", "1.44")
	w.Header().Set("Content-Type", "application/json")
	if strings.HasSuffix(q.URL.Path, "/_ping") {
		return
	}

	e.mu.Lock()
	all := e.all
	e.requests++
	e.mu.Unlock()

	if !strings.HasSuffix(q.URL.Path, "/containers/json") {
		isBlocked := func(c listedContainer) bool { return c.starting && strings.Contains(q.URL.Path, c.id) }
		if slices.ContainsFunc(all, isBlocked) {
			<-q.Context().Done()
		}
		// Any answer will do.
		http.Error(w, `{"message":"no such container"}`, http.StatusNotFound)
		return
	}

	var filters map[string]map[string]bool
	// The request may have no filters.
	_ = json.Unmarshal([]byte(q.URL.Query().Get("filters")), &filters)
	passes := func(filter, value string) bool { return filters[filter] == nil || filters[filter][value] }
	list := []any{}
	for _, c := range all {
		if passes("id", c.id) && passes("name", "^/?"+c.name+"$") && passes("status", c.state) {
			list = append(list, map[string]any{
				"Id":              c.id,
				"Names":           []string{"/" + c.name},
				"State":           c.state,
				"Labels":          map[string]string{labelComposeProject: c.project},
				"NetworkSettings": map[string]any{"Networks": map[string]any{"weft": map[string]string{"NetworkID": "weft"}}},
			})
		}
	}
	_ = json.NewEncoder(w).Encode(list)
}

// updatingHost is a host on which the container app of the project shop has stopped.
type updatingHost struct {
	*testHost
	engine listedEngine
	part   netip.Prefix // the network's --ip-range
	old    netip.Addr   // the address of app
}

var (
	oldApp = listedContainer{id: dockerID("c1"), project: "shop", name: "app", state: "exited"}
	newApp = listedContainer{id: dockerID("c2"), project: "shop", name: "app", state: "created", starting: true}
	other  = listedContainer{id: dockerID("c3"), project: "shop", name: "db", state: "created", starting: true}
)

// newUpdatingHost starts and stops app, with the address static if that is valid.
func newUpdatingHost(t *testing.T, part netip.Prefix, static netip.Addr) *updatingHost {
	h := &updatingHost{testHost: joined(t), part: part}
	server := httptest.NewUnstartedServer(&h.engine)
	server.Listener.Close()
	var err error
	if server.Listener, err = net.Listen("unix", h.socket); err != nil {
		t.Fatal(err)
	}
	server.Start()
	t.Cleanup(server.Close)
	// inspectToEnd may have left requests open.
	t.Cleanup(server.CloseClientConnections)

	h.store.with(func(tx *storeTx) {
		tx.dockerUp = true
		tx.networks["weft"] = networkRecord{Subnet: wholeRange, Range: part}
	})
	h.old = h.request("app", static)
	h.ran(oldApp, h.old, static.IsValid())
	return h
}

// request is Docker's request for an address. name is empty for a release before 29.
func (h *updatingHost) request(name string, static netip.Addr) netip.Addr {
	h.t.Helper()
	addr, err := h.DockerDriver().RequestAddress(h.t.Context(), wholeRange, h.part, static, name)
	if err != nil {
		h.t.Fatal(err)
	}
	return addr.Addr()
}

// ran lets a container take an address that Docker has requested, and exit.
func (h *updatingHost) ran(c listedContainer, addr netip.Addr, static bool) {
	h.t.Helper()
	e := endpoint{Network: "weft", ID: "endpoint-" + c.id, Addr: addr}
	if err := h.store.withErr(func(tx *storeTx) error { return tx.leases.Create(e, time.Now()) }); err != nil {
		h.t.Fatal(err)
	}
	if _, err := h.DockerDriver().takeAddress(c.id, e, "/gone", "gone", Access{}); err != nil {
		h.t.Fatal(err)
	}
	h.inspected(c, true, static)
	h.DockerDriver().deleteEndpoint(e.ID)
	h.release(addr)
}

func (h *updatingHost) inspected(c listedContainer, running, static bool) {
	h.store.with(func(tx *storeTx) {
		tx.recordInspection(docker.Container{
			ID:       c.id,
			Name:     c.name,
			Running:  running,
			Labels:   map[string]string{labelComposeProject: c.project},
			Networks: []docker.Network{{ID: "weft", Static: static}},
		})
	})
}

func (h *updatingHost) release(addr netip.Addr) {
	h.t.Helper()
	if err := h.DockerDriver().Release(h.t.Context(), addr); err != nil {
		h.t.Fatal(err)
	}
}

func (h *updatingHost) remove(c listedContainer) {
	h.t.Helper()
	if err := h.store.withErr(func(tx *storeTx) error {
		return h.putAndRelease(tx, tx.attached[c.id], &attachment{Key: c.id})
	}); err != nil {
		h.t.Fatal(err)
	}
}

// inherits checks whether the first of Docker's containers gets the old address of app.
func (h *updatingHost) inherits(want, named bool, all ...listedContainer) netip.Addr {
	h.t.Helper()
	h.engine.set(all...)
	name := ""
	if named {
		name = all[0].name
	}
	got := h.request(name, netip.Addr{})
	if (got == h.old) != want {
		h.t.Errorf("%s of %q gets %v, and app had %v", all[0].name, all[0].project, got, h.old)
	}
	h.allocatorAgrees()
	return got
}

func TestSuccessor(t *testing.T) {
	renamed, stranger, idle := oldApp, newApp, other
	renamed.name, stranger.project, idle.starting = "backup", "blog", false

	for name, test := range map[string]func(h *updatingHost, named bool){
		"after a removal": func(h *updatingHost, named bool) {
			h.remove(oldApp)
			h.inherits(true, named, newApp, idle)
		},
		"before the removal is noticed": func(h *updatingHost, named bool) { h.inherits(true, named, newApp) },
		"after a rename, and its rollback": func(h *updatingHost, named bool) {
			h.inspected(renamed, false, false)
			h.ran(newApp, h.inherits(true, named, newApp, renamed), false)
			h.remove(newApp)
			returned := oldApp
			returned.starting = true
			h.inherits(true, named, returned)
		},
		"renamed while it ran": func(h *updatingHost, named bool) {
			h.inspected(renamed, true, false)
			h.inherits(false, named, newApp, renamed)
		},
		"before Docker has released the address": func(h *updatingHost, named bool) {
			h.store.with(func(tx *storeTx) { tx.leases.Delete("late", h.old, time.Now()) })
			h.inherits(false, named, newApp)
		},
		"after a failed start": func(h *updatingHost, named bool) {
			h.remove(oldApp)
			h.release(h.inherits(true, named, newApp))
			h.inherits(true, named, newApp)
		},
		"another project": func(h *updatingHost, named bool) {
			h.remove(oldApp)
			h.inherits(false, named, stranger)
		},
		"another name": func(h *updatingHost, named bool) {
			h.remove(oldApp)
			waiting := newApp
			waiting.starting = false
			h.inherits(false, named, other, waiting)
		},
		"several at once": func(h *updatingHost, named bool) {
			h.remove(oldApp)
			h.inherits(false, named, other, newApp)
			h.inherits(named, named, newApp, other)
		},
		"another container has had it": func(h *updatingHost, named bool) {
			h.remove(oldApp)
			h.ran(other, h.request("db", h.old), true)
			h.remove(other)
			h.inherits(false, named, newApp)
		},
		"it now lies in another subnet": func(h *updatingHost, named bool) {
			h.inUse = []netip.Prefix{netip.PrefixFrom(h.old, 24).Masked()}
			h.inherits(false, named, newApp)
		},
	} {
		for _, named := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, named=%t", name, named), func(t *testing.T) {
				t.Parallel()
				test(newUpdatingHost(t, netip.Prefix{}, netip.Addr{}), named)
			})
		}
	}
}

// weft claims the addresses of an --ip-range as if they were static.
func TestSuccessorInheritsNoStaticAddress(t *testing.T) {
	for _, part := range []netip.Prefix{{}, pfx("10.32.1.0/24")} {
		for _, static := range []netip.Addr{{}, netip.MustParseAddr("10.32.1.9")} {
			h := newUpdatingHost(t, part, static)
			h.remove(oldApp)
			h.inherits(!static.IsValid(), true, newApp)
		}
	}
}

// A container that exits immediately may be removed before weft has inspected it.
func TestSuccessorOfUninspectedContainer(t *testing.T) {
	for _, static := range []netip.Addr{{}, netip.MustParseAddr("10.32.1.9")} {
		h := newUpdatingHost(t, netip.Prefix{}, static)
		h.store.editInMemory(h.store.get(oldApp.id), func(a *attachment) { a.inspected, a.staticOn = false, nil })
		h.remove(oldApp)
		h.inherits(!static.IsValid(), true, newApp)
	}
}

// A start that replaces nothing costs one request: on Docker 29 for the refusals, and earlier to find its name.
func TestOtherStartsAskLittle(t *testing.T) {
	for _, named := range []bool{true, false} {
		h := newUpdatingHost(t, netip.Prefix{}, netip.Addr{})
		h.remove(oldApp)
		h.inherits(false, named, other)
		if got := h.engine.asked(); got != 1 {
			t.Errorf("named=%t: %d requests, want 1", named, got)
		}
	}
}

// The successor does not depend on other hosts, even if this one has no other address.
func TestSuccessorInFullSubnet(t *testing.T) {
	part := pfx("10.32.1.0/30")
	h := newUpdatingHost(t, part, netip.Addr{})
	h.request("db", netip.Addr{})
	h.remove(oldApp)
	if _, _, err := h.obtain("other", ipam.AddrArg{Kind: ipam.ArgNet, Prefix: part}); !errors.Is(err, errWaits) {
		t.Fatal("the subnet is not full: ", err)
	}
	h.inherits(true, true, newApp)
}

func TestReleasedAddressesAreBounded(t *testing.T) {
	tx := new(storeTx)
	addr := wholeRange.Addr()
	for range maxReleased + 1 {
		addr = addr.Next()
		was := &attachment{Networks: []endpoints.Endpoint{{Addr: addr}}}
		was.ranAs.name = addr.String()
		tx.recordRelease(was, netip.PrefixFrom(addr, wholeRange.Bits()))
	}
	if names := tx.predecessors(wholeRange); len(names) != maxReleased || names["10.32.0.1"] {
		t.Errorf("%d names are remembered, want the latest %d", len(names), maxReleased)
	}
}
