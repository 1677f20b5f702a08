package attach

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"weft/api/report"
	"weft/api/workload"
	"weft/docker"
	"weft/docker/plugin"
	"weft/router/accessrule"
	"weft/router/payload"
)

const bindingOption = "com.docker.network.bridge.host_binding_ipv4"

// bypassHost is a host whose Docker has networks of every kind, and one container: engineID, with the name db.
type bypassHost struct {
	*testHost
	state          string
	labels         map[string]string
	networks       []string
	gatewayOptions map[string]string
	listed         atomic.Int64 // counts the networks in all lists
}

func newBypassHost(t *testing.T) *bypassHost {
	h := &bypassHost{testHost: joined(t), state: "created"}
	h.opts.UsesExit = func(n payload.Network) bool { return strings.HasSuffix(n.Name, "exit") }

	listener, err := net.Listen("unix", h.socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })

	h.store.with(func(tx *storeTx) { tx.dockerUp = true })
	if err := h.driver.syncNetworks(t.Context()); err != nil {
		t.Fatal(err)
	}
	h.look()
	return h
}

func (h *bypassHost) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	type object = map[string]any
	var answer any = object{}
	switch {
	case strings.HasSuffix(r.URL.Path, "/containers/json"):
		endpoints := object{}
		for _, name := range h.networks {
			endpoints[name] = object{}
		}
		answer = []object{{
			"Id": engineID, "Names": []string{"/db"}, "State": h.state, "Labels": h.labels,
			"NetworkSettings": object{"Networks": endpoints},
		}}
	case strings.HasSuffix(r.URL.Path, "/networks"):
		all := []object{
			{"Id": "db01", "Name": "shop", "Driver": Driver},
			{"Id": "02", "Name": "db", "Driver": Driver, "Internal": true},
			{"Id": "03", "Name": "ruled", "Driver": Driver, "Labels": object{"weft.allow": "api"}},
			{"Id": "04", "Name": "exit", "Driver": Driver, "Internal": true},
			{"Id": "05", "Name": "open-exit", "Driver": Driver},
			{"Id": "06", "Name": "bridge", "Driver": "bridge"},
			{"Id": "07", "Name": "local", "Driver": "bridge", "Options": object{bindingOption: "127.0.0.1"}},
			{"Id": "08", "Name": "closed", "Driver": "bridge", "Internal": true},
			{"Id": "09", "Name": "lan", "Driver": "macvlan"},
			{"Id": "10", "Name": gatewayBridge, "Driver": "bridge", "Options": h.gatewayOptions},
		}
		if strings.Contains(r.URL.RawQuery, Driver) {
			all = all[:5]
		}
		var filters map[string]map[string]bool
		_ = json.Unmarshal([]byte(r.FormValue("filters")), &filters) // there may be none
		for pattern := range filters["name"] {
			name := regexp.MustCompile(pattern)
			all = slices.DeleteFunc(all, func(n object) bool { return !name.MatchString(n["Name"].(string)) })
		}
		h.listed.Add(int64(len(all)))
		answer = all
	}

	w.Header().Set("Api-Version", "1.44")
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(answer); err != nil {
		h.t.Error(err)
	}
}

// parseBindings reads ports such as "80 53/udp@127.0.0.1".
func parseBindings(t *testing.T, text string) (all []docker.Binding) {
	for field := range strings.FieldsSeq(text) {
		portText, addr, _ := strings.Cut(field, "@")
		proto, port, err := accessrule.ParsePort(portText)
		if err != nil {
			t.Fatal(err)
		}
		hostIP, _ := netip.ParseAddr(addr)
		all = append(all, docker.Binding{Proto: proto, Port: port, HostIP: hostIP})
	}
	return all
}

func TestBypassesAreRefused(t *testing.T) {
	const (
		rules      = "weft.allow=api:80"
		port80     = "port 80/tcp bypasses its access rules"
		leaksExit  = "would bypass the exit node"
		leavesOpen = "would leave this container open"
	)
	h := newBypassHost(t)
	for _, tt := range []struct{ label, networks, ports, gatewayDefault, want string }{
		{"", "shop", "80", "", ""},
		{rules, "shop", "", "", ""},
		{rules, "shop", "80", "", port80},
		{rules, "db0", "80", "", port80}, // a prefix of the ID of shop
		{rules, "shop", "80@192.0.2.1", "", port80},
		{rules, "shop", "80@::", "", port80},
		{rules, "shop", "80@127.0.0.1 80@::1", "", ""},
		{rules, "shop", "80@127.0.0.1 80", "", port80},
		{rules, "shop", "80", "127.0.0.1", ""},
		{rules, "shop", "80@0.0.0.0", "127.0.0.1", port80},
		{rules, "db", "80", "", ""},
		{rules, "db closed", "80", "", ""},
		{rules, "db bridge", "80", "127.0.0.1", port80},
		{rules, "shop local", "80", "", ""},
		{rules, "shop local bridge", "80", "", port80},
		{"weft.alow=api", "shop", "80", "", port80},
		{"weft.allow=", "shop", "80", "", port80},
		{"weft.allow=*:80,:", "shop", "80", "", port80},
		{"weft.allow=10.0.0.0/8", "shop", "80", "", port80},
		{"weft.allow=published:80", "shop", "80", "", ""},
		{"weft.allow=published", "shop", "80 53/udp", "", ""},
		{"weft.allow=*:79-81", "shop", "80 81", "", ""},
		{"weft.allow=*:80", "shop", "80 81 80/udp", "", "port 81/tcp, 80/udp bypasses"},

		{"", "ruled", "", "", leavesOpen},
		{"", "shop ruled", "", "", leavesOpen},
		{rules, "ruled", "", "", ""},

		{"", "exit", "80", "", ""},
		{"", "exit db closed", "", "", ""},
		{"", "exit shop", "", "", leaksExit},
		{"", "exit bridge", "", "", leaksExit},
		{"", "exit lan", "", "", leaksExit},
		{"", "open-exit", "", "", leaksExit},
		{"weft.exit=true", "exit shop", "", "", leaksExit},
		{"weft.exit=bypass", "exit shop", "80", "", ""},
	} {
		key, value, _ := strings.Cut(tt.label, "=")
		h.labels, h.networks = map[string]string{key: value}, strings.Fields(tt.networks)
		h.gatewayOptions = map[string]string{bindingOption: tt.gatewayDefault}
		ports := parseBindings(t, tt.ports)

		// Only a container that has never run is refused.
		for _, h.state = range []string{"created", "exited", "restarting"} {
			err := h.driver.checkJoining(t.Context(), endpoint{Network: "db01"}, ports)
			if refused := tt.want != "" && h.state == "created"; (err != nil) != refused ||
				(refused && !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("%v, %s: got %v", tt, h.state, err)
			}
		}

		// An existing one has a notice instead.
		ctr := docker.Container{ID: engineID, Labels: h.labels, Requested: ports}
		for _, name := range h.networks {
			ctr.Networks = append(ctr.Networks, docker.Network{Name: name})
		}
		h.recordSetup(t.Context(), ctr)
		for _, running := range []bool{true, false} {
			notices := h.bypassNotices(&attachment{Key: engineID, running: running})
			if (notices != nil) != (tt.want != "") || !strings.Contains(fmt.Sprint(notices), tt.want) {
				t.Errorf("%v, running: %t: the notices are %v", tt, running, notices)
			}
			if notices != nil && (notices[0].Code == report.NoticeReplacementRefused) == running {
				t.Errorf("%v, running: %t: the code is %s", tt, running, notices[0].Code)
			}
		}
	}
}

// The setup is the same whether a network is found in the store, by its name, or by its ID in the whole list.
func TestSetupListsOnlyUnknownNetworks(t *testing.T) {
	h := newBypassHost(t)
	h.gatewayOptions = map[string]string{bindingOption: "192.0.2.1"}
	for _, tt := range []struct {
		name, id, ports string
		listed          int64
	}{
		{"shop", "db01", "", 0},
		{"db", "02", "", 0},
		{"ruled", "03", "", 0},
		{"exit", "04", "", 0},
		{"open-exit", "05", "80", 1},
		{"local", "07", "80", 2},
		{"lan", "09", "", 2},
	} {
		read := func(e docker.Endpoint, wantListed int64) setup {
			h.listed.Store(0)
			s, err := h.readSetup(t.Context(), nil, []docker.Endpoint{e}, parseBindings(t, tt.ports))
			if err != nil || h.listed.Load() != wantListed {
				t.Errorf("%v: Docker has listed %d networks (%v), want %d", e, h.listed.Load(), err, wantListed)
			}
			return s
		}

		want := read(docker.Endpoint{Network: tt.id}, 11)
		known := read(docker.Endpoint{Network: tt.name, NetworkID: tt.id}, tt.listed)
		recreated := read(docker.Endpoint{Network: tt.name, NetworkID: "removed"}, 2)
		if !reflect.DeepEqual(known, want) || !reflect.DeepEqual(recreated, want) {
			t.Errorf("%s: got %+v by its ID and %+v by its name, want %+v", tt.name, known, recreated, want)
		}
	}

	// The record of an earlier release lacks the network's label.
	h.driver.hasSynced.Store(false)
	h.store.with(func(tx *storeTx) { tx.networks["03"] = networkRecord{Name: "ruled"} })
	s, err := h.readSetup(t.Context(), nil, []docker.Endpoint{{Network: "ruled", NetworkID: "03"}}, nil)
	if s.ruledNetwork != "ruled" {
		t.Errorf("before the first sync, got %+v (%v)", s, err)
	}
}

// After a failed Join, Docker 29 would start the container without its network.
func TestRefusalComesBeforeAnAddress(t *testing.T) {
	h := newBypassHost(t)
	h.networks = []string{"ruled"}
	_, err := h.driver.RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, "db")
	if err == nil || h.given() != 0 {
		t.Errorf("RequestAddress = %v, and %d addresses are allocated; want a refusal, and none", err, h.given())
	}
}

func TestInheritedRulesRefuseAPort(t *testing.T) {
	for rules, refused := range map[string]bool{"api:80": true, "published:80": false} {
		h := newBypassHost(t)
		h.networks = []string{"shop"}
		predecessor := attachment{Key: dockerID("c2"), Name: "db", hasNewRules: true}
		predecessor.Access = Access{From: AccessFlag, Rules: rules}.withName(predecessor.Key, "db", nil)
		h.stored(withAddr(1, predecessor))

		err := h.driver.checkJoining(t.Context(), endpoint{Network: "db01"}, parseBindings(t, "80"))
		if (err != nil) != refused {
			t.Errorf("after --allow %s: %v, want a refusal: %t", rules, err, refused)
		}
	}
}

func TestTakenMACIsRefusedBeforeJoin(t *testing.T) {
	const mac = "02:42:0a:20:00:09"
	for holder, refused := range map[string]bool{dockerID("c2"): true, engineID: false} {
		h := newBypassHost(t)
		h.stored(withAddr(1, attachment{Key: holder, running: true, Workload: workloadInfo{MAC: mac}}))
		h.Restore()
		h.look()

		addr, err := h.driver.RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, "db")
		if err != nil {
			t.Fatal(err)
		}
		err = h.driver.AddEndpoint(t.Context(), plugin.Endpoint{Network: "db01", ID: "e", Addr: addr, MAC: mac})
		if (err != nil) != refused {
			t.Errorf("while %s has the MAC address: %v, want a refusal: %t", shortKey(holder), err, refused)
		}
	}
}

func TestConnectingARunningContainer(t *testing.T) {
	h := newBypassHost(t)
	h.driver.requestsHaveNames.Store(true)
	h.state, h.networks = "running", []string{"bridge"}
	for network, refused := range map[string]bool{"db01": false, "03": true, "04": false, "05": true} {
		if err := h.driver.checkJoining(t.Context(), endpoint{Network: network}, nil); (err != nil) != refused {
			t.Errorf("%s: %v, want a refusal: %t", h.store.network(network).Name, err, refused)
		}
	}
}

func TestPortsOnIPv6(t *testing.T) {
	for _, tt := range []struct {
		ports, byDefault string
		relayed          bool
	}{
		{"25", "", true},
		{"25", "0.0.0.0", true},
		{"25", "2001:db8::1", true},
		{"25", "192.0.2.1", false},
		{"25@0.0.0.0", "", false},
		{"25@::", "127.0.0.1", true},
		{"25@::1", "", false},
	} {
		var s setup
		bridge := docker.NetworkConfig{Options: map[string]string{bindingOption: tt.byDefault}}
		s.addPorts(parseBindings(t, tt.ports), []docker.NetworkConfig{bridge})
		if (s.relayed != nil) != tt.relayed {
			t.Errorf("%v: relayed = %v", tt, s.relayed)
		}
	}
}

func TestPodmanPortsBypassRules(t *testing.T) {
	h := joined(t)
	a := &attachment{Key: "podman:1:eth0", running: true, Access: Access{From: AccessFlag, Rules: "api,*:80"}}
	a.Workload.Labels = map[string]string{workload.PublishedPorts: "53/udp 80/tcp"}
	notices := h.bypassNotices(a)
	if len(notices) != 1 || !strings.HasSuffix(notices[0].Message, "port 53/udp bypasses its access rules") {
		t.Errorf("the notices are %v, want one about 53/udp", notices)
	}
}
