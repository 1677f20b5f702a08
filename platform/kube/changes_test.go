package kube

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/platform/kube/netpol"
)

const allowWeb = `"namespace":"x","name":"p"},"spec":{"policyTypes":["Ingress"],
	"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"web"}}}]}]}`

func remotePod(name, app string, addr netip.Addr) string {
	return fmt.Sprintf(`"namespace":"x","name":%q,"labels":{"app":%q}},"spec":{"nodeName":"n2"},"status":{"podIPs":[{"ip":"%v"}]}`,
		name, app, addr)
}

func podAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 33, byte(i >> 8), byte(i)}) }

func TestOnlyRelevantPodEventsAreCompiled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPolicyWorld(t)
		w.createPod("new")
		w.create("networkpolicies", allowWeb)
		events, send := io.Pipe()
		compiles, applies := &w.listings, &w.loads // each compilation asks the router for its pods
		o := newAgent(t, "n1", w.fakeCluster, new(fakeRouter)).opts
		o.Policy, o.RunDir = "enforce", w.dir
		o.Get = func(ctx context.Context, path string, q url.Values) (io.ReadCloser, error) {
			if q.Has("watch") && strings.HasSuffix(path, "/pods") {
				return events, nil
			}
			return w.get(ctx, path, q)
		}
		o.Router = w
		go NewEnforcer(o).Run(t.Context())
		defer send.Close()
		time.Sleep(time.Minute + policyResyncInterval/2)

		for _, c := range []struct {
			what, event, pod string
			want             int32
		}{
			{"an unselected pod starts", "ADDED", remotePod("a", "batch", podAddr(1)), 0},
			{"a selected pod starts", "ADDED", remotePod("b", "web", podAddr(2)), 1},
			{"it becomes ready", "MODIFIED", remotePod("b", "web", podAddr(2)), 0},
			{"the unselected pod ends", "DELETED", remotePod("a", "batch", podAddr(1)), 0},
			{"the selected pod loses its label", "MODIFIED", remotePod("b", "batch", podAddr(2)), 1},
		} {
			compiles.Store(0)
			applies.Store(0)
			fmt.Fprintf(send, `{"type":%q,"object":{"metadata":{%s}}`, c.event, c.pod)
			synctest.Wait()
			if compiles.Load() != c.want || applies.Load() != c.want {
				t.Errorf("%s: compiled %d times and applied %d times, want %d", c.what, compiles.Load(), applies.Load(), c.want)
			}
		}

		compiles.Store(0)
		// Ignored events do not postpone the periodic update.
		for i := range 100 {
			fmt.Fprintf(send, `{"type":"ADDED","object":{"metadata":{%s}}`, remotePod("c", "batch", podAddr(10+i)))
			time.Sleep(policyResyncInterval / 80)
		}
		if n := compiles.Load(); n != 1 {
			t.Errorf("%d compilations during 100 irrelevant events, want only the periodic one", n)
		}
	})
}

// Nodes relist at different times and from the cache, unless that is behind what they know.
func TestRelist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var all sync.WaitGroup
		seconds := map[int64]bool{}
		objects := map[string]*netpol.Pod{}
		for i := range 10_000 {
			objects[fmt.Sprint(i)] = nil
		}

		for node := range 100 {
			var asked []string
			m := &mirror[netpol.Pod, *netpol.Pod]{listFromCache: true, objects: objects, resourceVersion: []string{"9", "11"}[node%2]}
			m.get = func(_ context.Context, _ string, q url.Values) (io.ReadCloser, error) {
				mu.Lock()
				defer mu.Unlock()
				asked, seconds[time.Now().Unix()] = append(asked, q.Get("resourceVersion")), true
				return io.NopCloser(strings.NewReader(`{"kind":"PodList","metadata":{"resourceVersion":"10"},"items":null}`)), nil
			}
			all.Go(func() {
				if _, err := m.relist(t.Context()); err != nil || !slices.Equal(asked, []string{"0", ""}[:1+node%2]) {
					t.Errorf("node %d asked for the versions %q: %v", node, asked, err)
				}
			})
		}
		all.Wait()

		if len(seconds) < 5 {
			t.Errorf("100 nodes listed within %d seconds", len(seconds))
		}
	})
}

func TestTruncatedListIsAnError(t *testing.T) {
	const whole = `{"metadata":{"resourceVersion":"1"},"items":[{"metadata":{"name":"a"}},{"metadata":{"name":"b"}}]}`
	for n := range len(whole) + 1 {
		get := func(context.Context, string, url.Values) (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(whole[:n])), nil
		}
		if all, _, err := list[netpol.Pod](t.Context(), get, ""); (err == nil && len(all) == 2) != (n == len(whole)) || (err == nil && n < len(whole)) {
			t.Errorf("list of %s = %d pods, %v; want 2 pods if it is complete, and otherwise an error",
				whole[:n], len(all), err)
		}
	}
}

// BenchmarkPodEvent measures an event that cannot change the node's rules in a cluster of 10,000 pods, from its JSON to
// the decision. It reports the ratio to a full update in the same run.
func BenchmarkPodEvent(b *testing.B) {
	for _, policies := range []int{0, 10} {
		b.Run(fmt.Sprint("policies=", policies), func(b *testing.B) {
			w := &policyWorld{dir: b.TempDir()}
			body := ""
			enforcer := NewEnforcer(Options{
				Node:   "n1",
				RunDir: w.dir,
				Router: w,
				Get: func(context.Context, string, url.Values) (io.ReadCloser, error) {
					return io.NopCloser(strings.NewReader(body)), nil
				},
			})
			load := func(relist func(context.Context) (string, error), items ...string) {
				body = `{"items":[{"metadata":{` + strings.Join(items, `},{"metadata":{`) + `}]}`
				if _, err := relist(b.Context()); err != nil {
					b.Fatal(err)
				}
			}

			pods := []string{`"namespace":"x","name":"db"},"spec":{"nodeName":"n1"}`}
			rules := []string{}
			for i := range 10_000 {
				pods = append(pods, remotePod(fmt.Sprint(i), fmt.Sprint("app", i%1000), podAddr(i)))
			}
			for i := range policies {
				rules = append(rules, strings.NewReplacer(`"p"`, fmt.Sprintf(`"p%d"`, i), "web", fmt.Sprint("app", i)).Replace(allowWeb))
			}
			load(enforcer.namespaces.relist, `"name":"x"}`)
			load(enforcer.pods.relist, pods...)
			enforcer.policies.objects = map[string]*netpol.Policy{}
			if policies > 0 {
				load(enforcer.policies.relist, rules...)
			}

			const updates = 5
			began := time.Now()
			for range updates {
				if _, err := enforcer.compileAndApply(b.Context()); err != nil {
					b.Fatal(err)
				}
			}
			update := time.Since(began) / updates

			pod := `"object":{"metadata":{` + remotePod("new", "batch", podAddr(20_000)) + `}}`
			bodies := []string{`{"type":"ADDED",` + pod, `{"type":"DELETED",` + pod}
			n := 0
			for b.Loop() {
				body, n = bodies[n%2], n+1
				if _, err := enforcer.pods.watchChanges(b.Context(), "1", enforcer.pending.add); err != nil || len(enforcer.pending.pods) != 1 || enforcer.drainChanges() {
					b.Fatal("the event was not ignored: ", err)
				}
			}
			b.ReportMetric(update.Seconds()*1000, "ms/update")
			b.ReportMetric(b.Elapsed().Seconds()/float64(n)/update.Seconds(), "event/update")
		})
	}
}
