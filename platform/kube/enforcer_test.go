package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/doctor"
	"weft/api/report"
	"weft/api/workload"
	"weft/host"
)

// policyWorld is the part of an API server that lists and watches, and a router with the pod x/db at 10.32.0.1.
type policyWorld struct {
	Router                       // nil: an enforcer makes none of the other calls
	listings, loads atomic.Int32 // the calls of Attachments and LoadNetworkPolicy

	*fakeCluster
	dir string

	mu       sync.Mutex
	created  [][2]string // resource and JSON; the resource version is the position plus one
	lagging  string      // a resource whose watches deliver nothing
	expired  int         // watches from earlier versions fail
	enforced *host.Policy
	refusing bool // the kernel refuses the policy table
	oldRole  bool // as in the manifest of 0.3.0, weft may list none of these resources
}

func newPolicyWorld(t *testing.T) *policyWorld {
	w := &policyWorld{fakeCluster: newFakeCluster(1, 0), dir: t.TempDir()}
	w.enforces = true
	w.create("namespaces", `"name":"x"}`)
	return w
}

func (w *policyWorld) change(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fakeCluster.mu.Lock()
	defer w.fakeCluster.mu.Unlock()
	f()
}

func (w *policyWorld) create(resource, rest string) {
	w.change(func() {
		object := fmt.Sprintf(`{"metadata":{"resourceVersion":"%d",%s}`, len(w.created)+1, rest)
		w.created = append(w.created, [2]string{resource, object})
	})
}

func (w *policyWorld) createPod(uid string) {
	w.create("pods", `"namespace":"x","name":"db","uid":"`+uid+`"},"spec":{"nodeName":"n1"}`)
}

func (w *policyWorld) denyAll() {
	w.create("networkpolicies", `"namespace":"x","name":"deny"},"spec":{"policyTypes":["Ingress"]}`)
}

// get lists one object per page, and answers a watch with what has happened since its version.
func (w *policyWorld) get(ctx context.Context, path string, query url.Values) (io.ReadCloser, error) {
	if err := w.request(ctx, func() {}); err != nil {
		return nil, err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.oldRole {
		return nil, ErrForbidden
	}

	from, _ := strconv.Atoi(query.Get("resourceVersion") + query.Get("continue"))
	body := fmt.Sprintf(`{"metadata":{"resourceVersion":"%d"}}`, len(w.created))
	if query.Has("watch") {
		body = ""
		if from < w.expired {
			return io.NopCloser(strings.NewReader(`{"type":"ERROR","object":{"code":410}}`)), nil
		}
	}

	for i, o := range w.created[from:] {
		switch {
		case !strings.HasSuffix(path, o[0]):
		case !query.Has("watch"):
			page := fmt.Sprintf(`{"metadata":{"continue":"%d"},"items":[%s]}`, from+i+1, o[1])
			return io.NopCloser(strings.NewReader(page)), nil
		case w.lagging != o[0]:
			body += `{"type":"ADDED","object":` + o[1] + "}\n"
		}
	}
	return io.NopCloser(strings.NewReader(body)), nil
}

var dbAddr = netip.MustParsePrefix("10.32.0.1/12")

func (w *policyWorld) Attachments(context.Context) ([]report.Attachment, error) {
	w.listings.Add(1)
	return []report.Attachment{{Container: "cni:1:eth0", Name: "db.x", Addresses: []netip.Prefix{dbAddr}}}, nil
}

func (w *policyWorld) LoadNetworkPolicy(context.Context) error {
	w.loads.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.refusing {
		return &api.Error{Msg: "the firewall was not updated", HTTPStatus: http.StatusServiceUnavailable}
	}
	w.enforced = nil
	if content, err := os.ReadFile(w.dir + "/" + workload.PolicyFile); err == nil {
		return json.Unmarshal(content, &w.enforced)
	}
	return nil
}

func (w *policyWorld) isolated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.enforced.Pod(dbAddr.Addr()).Ingress != ""
}

// start runs an enforcer until stop is called or the test ends, and gives it a minute.
func (w *policyWorld) start(t *testing.T, setting string) (e *Enforcer, stop func()) {
	o := newAgent(t, "n1", w.fakeCluster, new(fakeRouter)).opts
	o.Policy, o.RunDir, o.Get, o.Router = setting, w.dir, w.get, w
	e = NewEnforcer(o)

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { e.Run(ctx) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	time.Sleep(time.Minute)
	return e, stop
}

var db = workload.Pod{Namespace: "x", Name: "db", UID: "new"}

func TestAdmit(t *testing.T) {
	for _, lagging := range []string{"pods", "networkpolicies"} {
		bubbleTest(t, "the watch of "+lagging+" lags", func(t *testing.T) {
			w := newPolicyWorld(t)
			w.createPod("old")
			e, _ := w.start(t, "")

			w.change(func() { w.lagging = lagging })
			w.denyAll()
			w.createPod("new")
			if e.Admit(t.Context(), db) == nil {
				t.Error("the pod was admitted by an outdated state")
			}

			w.change(func() { w.expired = len(w.created) }) // only a new list helps
			if err := e.Admit(t.Context(), db); err != nil || !w.isolated() {
				t.Errorf("after Admit: isolated %t, error %v; want the pod isolated", w.isolated(), err)
			}
		})
	}
}

func TestRefusedPolicyStopsOnlySelectedPods(t *testing.T) {
	for _, selected := range []bool{false, true} {
		bubbleTest(t, fmt.Sprint("selected ", selected), func(t *testing.T) {
			w := newPolicyWorld(t)
			w.refusing = true
			if selected {
				w.denyAll()
			}
			w.createPod("new")

			e, _ := w.start(t, "")
			if err := e.Admit(t.Context(), db); (err != nil) != selected {
				t.Errorf("Admit returned %v; want an error only for a selected pod", err)
			}
		})
	}
}

func TestPoliciesOutliveTheAPIServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPolicyWorld(t)
		w.denyAll()
		w.createPod("new")
		enforcer, stop := w.start(t, "")

		w.change(func() { w.down = true })
		time.Sleep(time.Minute)
		if err := enforcer.Admit(t.Context(), db); err != nil || !w.isolated() || len(enforcer.opts.Reporter.Problems()) != 1 {
			t.Errorf("during the outage: isolated: %t, %v, %v", w.isolated(), err, enforcer.opts.Reporter.Problems())
		}

		stop()
		enforcer, _ = w.start(t, "enforce")
		if err := enforcer.Admit(t.Context(), db); err == nil || !w.isolated() {
			t.Errorf("after a restart: isolated: %t, %v", w.isolated(), err)
		}

		w.change(func() { w.down = false })
		time.Sleep(time.Minute)
		if err := enforcer.Admit(t.Context(), db); err != nil || len(enforcer.opts.Reporter.Problems()) > 0 {
			t.Errorf("after the outage: %v, %v", err, enforcer.opts.Reporter.Problems())
		}
	})
}

func TestEnforcementSetting(t *testing.T) {
	for _, tc := range []struct {
		name            string
		roster          Roster
		settings        []string // of successive pods
		isolated, event bool
	}{
		{"a new installation", Roster{}, []string{""}, true, false},
		{"a new node of an upgraded cluster", Roster{"n0": {"id"}}, []string{""}, false, true},
		{"enabled after an upgrade", Roster{"n0": {"id"}}, []string{"enforce", ""}, true, false},
		{"disabled", Roster{}, []string{"", "off"}, false, false},
	} {
		bubbleTest(t, tc.name, func(t *testing.T) {
			w := newPolicyWorld(t)
			w.enforces, w.roster, w.secret.Token = false, tc.roster, newToken("192.0.2.9:6783").Encode()
			w.denyAll()
			w.createPod("new")
			if _, err := prepare(t, newAgent(t, "n1", w.fakeCluster, new(fakeRouter))); err != nil {
				t.Fatal(err)
			}

			for _, setting := range tc.settings {
				e, stop := w.start(t, setting)
				if err := e.Admit(t.Context(), db); err != nil {
					t.Error(err)
				}
				stop()
			}
			event := len(w.events) == 1 && strings.Contains(w.events[0], "WEFT_NETWORK_POLICY=enforce")
			if w.isolated() != tc.isolated || event != tc.event {
				t.Errorf("isolated %t, events %q; want isolated %t, event %t",
					w.isolated(), w.events, tc.isolated, tc.event)
			}
		})
	}
}

// A node with state finds an empty ConfigMap, after a new installation or `kubectl replace`. Either its agent or its
// enforcer sees that first.
func TestEmptyRoster(t *testing.T) {
	for _, tc := range []struct {
		name                             string
		running, enforced, oldRole, want bool
	}{
		{name: "a rebuilt cluster", want: true},
		{name: "a running cluster that enforces", running: true, enforced: true, want: true},
		{name: "a running cluster from 0.3.0", running: true},
		{name: "the manifest of 0.3.0", oldRole: true},
	} {
		for _, first := range []string{"agent", "enforcer"} {
			bubbleTest(t, tc.name+", "+first, func(t *testing.T) {
				w := newPolicyWorld(t)
				w.enforces, w.oldRole = false, tc.oldRole
				w.denyAll()
				w.createPod("new")
				if tc.running {
					w.create("pods", `"namespace":"x","name":"web"},"status":{"podIPs":[{"ip":"10.32.9.1"}]}`)
				}
				if tc.enforced {
					_, stop := w.start(t, "enforce")
					stop()
				}

				if first == "agent" {
					a := newAgent(t, "n1", w.fakeCluster, newFakeRouter("a", newToken()))
					a.opts.RunDir, a.opts.Get = w.dir, w.get
					if err := runFor(t, a, time.Minute); err != nil || !w.roster.hasMembers() || w.enforces != tc.want {
						t.Errorf("roster %v, marked %t, error %v", w.roster, w.enforces, err)
					}
				}

				e, _ := w.start(t, "")
				if err := e.Admit(t.Context(), db); err != nil || w.isolated() != tc.want {
					t.Errorf("isolated %t, want %t; Admit: %v", w.isolated(), tc.want, err)
				}
			})
		}
	}
}

func TestRangeOverlapAtFirstInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(1, 0)
		c.services = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")}
		a := newAgent(t, "n1", c, new(fakeRouter))
		a.opts.Range = netip.MustParsePrefix("10.100.0.0/16") // without the API server's address

		if _, err := prepare(t, a); !errors.Is(err, context.DeadlineExceeded) || c.secret.Creator != "" {
			t.Errorf("the mesh is created: %v", err)
		}
		if len(c.events) != 1 || !strings.HasPrefix(c.events[0], "RangeOverlap") || len(a.opts.Reporter.Problems()) != 1 {
			t.Errorf("events %q, problems %v; want one RangeOverlap event and one problem",
				c.events, a.opts.Reporter.Problems())
		}
	})
}

// Only one installation warns, and the API server may be down at that time.
func TestDroppedSubnetIsOneEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(1, 0)
		a := newAgent(t, "n1", c, newFakeRouter("a", newToken()))
		a.opts.InstallCNI = func(context.Context) (string, error) { return "it was 10.32.1.0/24", nil }

		for _, down := range []bool{true, false} {
			c.down = down
			if err := runFor(t, a, 2*warningRepeatInterval); err != nil || !a.Ready() {
				t.Fatalf("ready %t, error %v", a.Ready(), err)
			}
		}
		if len(c.events) != 1 || c.events[0] != "SubnetDropped: it was 10.32.1.0/24" {
			t.Errorf("events = %q, want one about the subnet", c.events)
		}
	})
}

func TestCNIIsReinstalledWhenItsProblemsChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(1, 0)
		r := newFakeRouter("a", newToken())
		a := newAgent(t, "n1", c, r)
		problems := []doctor.Result{{Text: "no portmap"}}
		a.opts.ExamineCNI = func(context.Context, netip.Prefix) []doctor.Result { return problems }

		for i, want := range []bool{true, false, true, false} {
			r.installed = false
			if i == 2 {
				problems = nil
			}
			if err := runFor(t, a, time.Minute); err != nil || r.installed != want {
				t.Errorf("step %d: installed %t, error %v; want installed %t", i, r.installed, err, want)
			}
		}
		if len(c.events) != 1 || !strings.HasPrefix(c.events[0], "CNIProblem: no portmap") {
			t.Errorf("events = %q, want one CNIProblem about portmap", c.events)
		}
	})
}

func TestExamineProxy(t *testing.T) {
	for config, want := range map[string]string{
		`{}`:                                     "",
		`{"ClusterCIDR":"fd00::/48,10.0.0.0/8"}`: "",
		`{"ClusterCIDR":"10.32.0.0/16"}`:         "10.32.0.0/16 does not contain",
		`{"DetectLocal":{"ClusterCIDRs":["10.244.0.0/16"]}}`:              "10.244.0.0/16 does not contain",
		`{"DetectLocalMode":"BridgeInterface","ClusterCIDR":"1.0.0.0/8"}`: "",
		`{"DetectLocalMode":"NodeCIDR"}`:                                  "podCIDR",
		`{"Linux":{"MasqueradeAll":true},"ClusterCIDR":"10.32.0.0/12"}`:   "--masquerade-all",
	} {
		found := examineProxy([]byte(`{"kubeproxy.config.k8s.io":`+config+`}`), netip.MustParsePrefix("10.32.0.0/12"))
		if (len(found) > 0) != (want != "") || !strings.Contains(fmt.Sprint(found), want) {
			t.Errorf("%s: got %v, want %q", config, found, want)
		}
	}
}
