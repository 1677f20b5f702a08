package kube

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/mesh/secret"
)

// Nodes start at random times, and some fail between Prepare and the launch. With odd seeds, one node is a member of
// a mesh from an earlier installation.
func TestConcurrentNodesCreateOneMesh(t *testing.T) {
	for seed := range uint64(40) {
		bubbleTest(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			cluster := newFakeCluster(2+rng.IntN(5), seed)
			meshes := make([]secret.MeshID, len(cluster.nodes))

			var wg sync.WaitGroup
			for i, n := range cluster.nodes {
				delay, launches := time.Duration(rng.IntN(2)*rng.IntN(30))*time.Second, 1+rng.IntN(2)
				wg.Go(func() {
					time.Sleep(delay)
					router := newFakeRouter("id-"+n.Name, newToken())
					agent := newAgent(t, n.Name, cluster, router)
					for range launches {
						if i == 0 && seed%2 == 1 {
							break
						}
						text, err := prepare(t, agent)
						if err != nil {
							t.Errorf("Prepare on %s failed: %v", n.Name, err)
						}
						if text != "" {
							router.token = parse(t, text)
							if len(router.token.Endpoints) == 0 {
								t.Errorf("%s has no host to join", n.Name)
							}
						}
					}

					meshes[i] = router.token.Secret.MeshID()
					if err := runFor(t, agent, time.Minute); err != nil || !agent.Ready() {
						t.Errorf("%s is not ready: %v", n.Name, err)
					}
				})
			}
			wg.Wait()

			if got := slices.Compact(meshes); len(got) != 1 || got[0] != parse(t, cluster.secret.Token).Mesh {
				t.Errorf("the nodes are in the meshes %v", got)
			}
		})
	}
}

func TestBootstrapNodeSelection(t *testing.T) {
	for _, tc := range []struct {
		name    string
		arrange func(*fakeCluster, *Agent)
		waits   string // part of the reason; empty: n1 creates the mesh
	}{
		{"the other node never reports", func(*fakeCluster, *Agent) {}, ""},
		{"the elected node was deleted", func(c *fakeCluster, _ *Agent) { c.secret.Creator = "n9" }, ""},
		{"another node is elected", func(c *fakeCluster, _ *Agent) { c.secret.Creator = "n2" }, "waiting for node n2"},
		{"the Secret was emptied", func(c *fakeCluster, _ *Agent) { c.roster["n2"] = []string{"b"} }, "has a mesh"},
		{"the token is corrupt", func(c *fakeCluster, _ *Agent) { c.secret.Token = "weft1-abc" }, "weft token"},
		{"no member is left", func(c *fakeCluster, _ *Agent) { c.secret.Token = newToken().Encode() }, "names no host"},
		{"the API server is down", func(c *fakeCluster, _ *Agent) { c.down = true }, "timeout"},
		{
			"the range contains the Services",
			func(_ *fakeCluster, a *Agent) { a.opts.APIServer = netip.MustParseAddr("10.43.0.1") },
			"WEFT_IPALLOC_RANGE",
		},
	} {
		bubbleTest(t, tc.name, func(t *testing.T) {
			c := newFakeCluster(2, 0)
			a := newAgent(t, "n1", c, nil)
			tc.arrange(c, a)

			token, err := prepare(t, a)
			if creates := err == nil && token == "" && c.secret.Creator == "n1"; creates != (tc.waits == "") {
				t.Errorf("creates the mesh: %v, with error %v", creates, err)
			}
			if !strings.Contains(a.lastError, tc.waits) {
				t.Errorf("logged %q, want %q", a.lastError, tc.waits)
			}
		})
	}
}

func TestJoinToken(t *testing.T) {
	bubbleTest(t, "members come before the token's hosts", func(t *testing.T) {
		c := newFakeCluster(8, 0)
		c.secret.Token = newToken("docker1:6783").Encode()
		for _, name := range []string{"n1", "n2", "n4", "n5", "n6", "n7", "n8"} {
			c.roster[name] = []string{"id-" + name}
		}
		c.nodes[3].Active = false

		text, _ := prepare(t, newAgent(t, "n1", c, nil))
		want := []string{"192.0.2.2:6783", "192.0.2.5:6783", "192.0.2.6:6783", "192.0.2.7:6783", "docker1:6783"}
		if got := parse(t, text).Endpoints; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})

	bubbleTest(t, "a member does not need the API server", func(t *testing.T) {
		c := newFakeCluster(2, 0)
		r := newFakeRouter("a", newToken())
		c.down = true
		a := newAgent(t, "n1", c, r)
		began := time.Now()
		if token, err := a.Prepare(t.Context(), true); token != "" || err != nil || time.Since(began) > memberTimeout {
			t.Errorf("Prepare took %v, error %v; want no token and no error within %v",
				time.Since(began), err, memberTimeout)
		}

		if err := runFor(t, a, time.Minute); err != nil || !a.Ready() || !r.installed {
			t.Errorf("ready %v, installed %v, error %v; want it ready and installed", a.Ready(), r.installed, err)
		}
	})

	bubbleTest(t, "a corrected token restarts a router that has not joined", func(t *testing.T) {
		c := newFakeCluster(2, 0)
		r := newFakeRouter("a", newToken())
		r.report.Router.Founded = ""
		c.secret.Token = newToken("wrong:6783").Encode()
		a := newAgent(t, "n1", c, r)

		_, err := prepare(t, a)
		if err = errors.Join(err, runFor(t, a, time.Minute)); err != nil || a.Ready() || r.installed {
			t.Errorf("with a wrong token: ready %v, installed %v, error %v; want it waiting",
				a.Ready(), r.installed, err)
		}

		c.secret.Token = newToken("right:6783").Encode()
		if err := runFor(t, a, time.Minute); !errors.Is(err, errNewToken) {
			t.Errorf("Run after the token changed = %v, want errNewToken", err)
		}
	})
}

func TestPublishToken(t *testing.T) {
	first := newToken("docker1:6783")
	rotated := first
	rotated.Number, rotated.Current = 1, secret.New()
	bare := first
	bare.Endpoints = nil
	invitation := secret.Token{Mesh: first.Secret.MeshID(), Invitation: secret.New(), Endpoints: first.Endpoints}
	foreign := newToken()

	for _, tc := range []struct {
		name                 string
		stored, router, want secret.Token
		event                string
	}{
		{name: "an empty Secret is filled", router: first, want: bare},
		{name: "an invitation is replaced", stored: invitation, router: bare, want: first},
		{name: "a rotation is stored", stored: first, router: rotated, want: rotated},
		{name: "a rotation is not undone", stored: rotated, router: first, want: rotated},
		{name: "another mesh is reported", stored: foreign, router: first, want: foreign, event: "OtherMesh"},
	} {
		bubbleTest(t, tc.name, func(t *testing.T) {
			c := newFakeCluster(1, 0)
			r := newFakeRouter("a", tc.router)
			c.secret.Token = tc.stored.Encode()
			a := newAgent(t, "n1", c, r)

			if err := runFor(t, a, 5*time.Minute); err != nil || c.secret.Token != tc.want.Encode() {
				t.Errorf("the Secret has the wrong token: %v", err)
			}
			if c.secret.Version > "1" {
				t.Errorf("the Secret was written %s times", c.secret.Version)
			}
			reason, _, _ := strings.Cut(strings.Join(c.events, "\n"), ":")
			if reason != tc.event {
				t.Errorf("events = %q, want the reason %q", c.events, tc.event)
			}
			member := tc.event == ""
			if got := a.Ready(); got != member {
				t.Errorf("Ready() = %v, want %v", got, member)
			}
			if r.installed != member {
				t.Errorf("installed = %v, want %v", r.installed, member)
			}
			if got := c.roster.hasMembers(); got != member {
				t.Errorf("the roster has members = %v, want %v", got, member)
			}
		})
	}
}

func TestJoinedRangeOverlapsServices(t *testing.T) {
	bubbleTest(t, "no pod starts", func(t *testing.T) {
		c := newFakeCluster(1, 0)
		r := newFakeRouter("a", newToken())
		r.report.IPAM.Range = "10.96.0.0/12"
		a := newAgent(t, "n1", c, r)
		if err := runFor(t, a, 5*time.Minute); err != nil {
			t.Errorf("the agent ended: %v", err)
		}
		if a.Ready() {
			t.Error("Ready() = true, want false")
		}
		if r.installed {
			t.Error("installed = true, want false")
		}
		if len(c.events) != 1 {
			t.Errorf("events = %+v, want one", c.events)
		}
		if got := a.opts.Reporter.Problems(); len(got) != 1 || got[0].Try != replaceMeshHint {
			t.Errorf("got %v, want no advice to set a range that the router would refuse", got)
		}

		c.down = true // as the overlap makes it on a real node
		if got := a.opts.Reporter.Examine(t.Context()); len(got) != 2 || got[0].Try != replaceMeshHint {
			t.Errorf("without the API server, doctor finds %v, want the overlap first", got)
		}
	})
}
