package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/doctor"
	"weft/api/report"
	"weft/api/routerclient"
	"weft/internal/wait"
	"weft/mesh/secret"
)

// fakeCluster is an API server. Each request takes a random time, so that those of several agents interleave.
type fakeCluster struct {
	mu        sync.Mutex
	rng       *rand.Rand
	down      bool // requests hang
	nodes     []Node
	secret    Secret
	roster    Roster
	events    []string
	nodeLists int
	enforces  bool
	services  []netip.Prefix
}

// newFakeCluster returns a cluster with the active nodes n1, n2, … at 192.0.2.1, 192.0.2.2, …
func newFakeCluster(nodes int, seed uint64) *fakeCluster {
	c := &fakeCluster{rng: rand.New(rand.NewPCG(seed, 0)), roster: Roster{}}
	for i := 1; i <= nodes; i++ {
		c.nodes = append(c.nodes, Node{
			Name:    fmt.Sprint("n", i),
			Created: time.Unix(int64(i), 0),
			Addrs:   []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(i)})},
			Active:  true,
		})
	}
	return c
}

func (c *fakeCluster) request(ctx context.Context, f func()) error {
	c.mu.Lock()
	delay := time.Duration(c.rng.IntN(100)) * time.Millisecond
	down := c.down
	c.mu.Unlock()

	if down {
		return errors.Join(errors.New("timeout"), wait.Sleep(ctx, 15*time.Second))
	}
	if err := wait.Sleep(ctx, delay); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	f()
	return nil
}

func (c *fakeCluster) Nodes(ctx context.Context) (nodes []Node, err error) {
	err = c.request(ctx, func() { nodes = slices.Clone(c.nodes); c.nodeLists++ })
	return nodes, err
}

func (c *fakeCluster) Secret(ctx context.Context) (s Secret, err error) {
	err = c.request(ctx, func() { s = c.secret })
	return s, err
}

func (c *fakeCluster) SetSecret(ctx context.Context, s Secret) error {
	result := ErrConflict
	err := c.request(ctx, func() {
		if s.Version == c.secret.Version {
			n, _ := strconv.Atoi(s.Version)
			s.Version = strconv.Itoa(n + 1)
			c.secret, result = s, nil
		}
	})
	return errors.Join(err, result)
}

func (c *fakeCluster) Roster(ctx context.Context) (r Roster, err error) {
	err = c.request(ctx, func() { r = maps.Clone(c.roster) })
	return r, err
}

func (c *fakeCluster) PatchRoster(ctx context.Context, entries Roster) error {
	return c.request(ctx, func() {
		for node, ids := range entries {
			c.roster[node] = slices.Clip(ids)
			if ids == nil {
				delete(c.roster, node)
			}
		}
	})
}

func (c *fakeCluster) EnforcesPolicy(ctx context.Context) (enforces bool, err error) {
	err = c.request(ctx, func() { enforces = c.enforces })
	return enforces, err
}

func (c *fakeCluster) SetEnforcesPolicy(ctx context.Context) error {
	return c.request(ctx, func() { c.enforces = true })
}

func (c *fakeCluster) ServiceRanges(ctx context.Context) (ranges []netip.Prefix, err error) {
	err = c.request(ctx, func() { ranges = append([]netip.Prefix{}, c.services...) })
	return ranges, err
}

func (c *fakeCluster) Warn(ctx context.Context, reason, message string) error {
	return c.request(ctx, func() { c.events = append(c.events, reason+": "+message) })
}

// fakeRouter is the API of a router, and the node's CNI directory.
type fakeRouter struct {
	Router // nil: an agent makes none of the other calls

	report    report.Report
	token     secret.Token
	dead      []string // failed for a minute
	removed   []string
	installed bool
}

// newFakeRouter returns a router that is alone in the mesh of a token.
func newFakeRouter(id string, token secret.Token) *fakeRouter {
	r := &fakeRouter{token: token}
	r.report.Router = report.Router{ID: id, Founded: "someone"}
	r.report.IPAM = &report.IPAM{Range: "10.32.0.0/12", Electors: []string{id}, ReachableElectors: 1}
	return r
}

// addPeer adds a voter that owns addresses. A failed one has been failed for a minute.
func (r *fakeRouter) addPeer(id, state string) {
	ipam := r.report.IPAM
	r.report.Router.Peers = append(r.report.Router.Peers, report.Peer{ID: id, State: state})
	ipam.Owners = append(ipam.Owners, report.Owner{ID: id, IPs: 256})
	ipam.Electors = append(ipam.Electors, id)
	switch state {
	case "alive":
		ipam.ReachableElectors++
	case "failed":
		r.dead = append(r.dead, id)
	}
}

// Report returns a deep copy, as the API does.
func (r *fakeRouter) Report(context.Context) (copied report.Report, err error) {
	b, err := json.Marshal(r.report)
	err = errors.Join(err, json.Unmarshal(b, &copied))
	return copied, err
}

func (r *fakeRouter) Token(context.Context) (routerclient.Token, error) {
	return routerclient.Token{Token: r.token.Encode()}, nil
}

func (r *fakeRouter) DeadPeers(context.Context, time.Duration) (dead []routerclient.DeadPeer, _ error) {
	for _, id := range r.dead {
		dead = append(dead, routerclient.DeadPeer{Peer: id})
	}
	return dead, nil
}

func (r *fakeRouter) Connect(_ context.Context, targets []string) error {
	for _, addr := range targets {
		r.report.Router.Targets = append(r.report.Router.Targets, report.Target{Address: addr, State: "retrying"})
	}
	return nil
}

func (r *fakeRouter) Forget(_ context.Context, targets []string) error {
	r.report.Router.Targets = slices.DeleteFunc(r.report.Router.Targets, func(t report.Target) bool {
		return slices.Contains(targets, t.Address)
	})
	return nil
}

func (r *fakeRouter) RemovePeer(_ context.Context, id string, force bool) (routerclient.RemovedPeer, error) {
	if force {
		return routerclient.RemovedPeer{}, errors.New("an agent must not force a removal")
	}
	router := &r.report.Router
	r.removed, r.dead = append(r.removed, id), without(r.dead, []string{id})
	r.report.IPAM.Owners = slices.DeleteFunc(r.report.IPAM.Owners, func(o report.Owner) bool { return o.ID == id })
	router.Peers[slices.IndexFunc(router.Peers, func(p report.Peer) bool { return p.ID == id })].TakenBy = router.ID
	return routerclient.RemovedPeer{Peer: id}, nil
}

// tokenLeak fails the test if a token is written to it.
type tokenLeak struct{ t *testing.T }

func (l tokenLeak) Write(b []byte) (int, error) {
	if strings.Contains(string(b), "weft1-") {
		l.t.Errorf("a token was logged: %s", b)
	}
	return len(b), nil
}

func newAgent(t *testing.T, node string, cluster *fakeCluster, router *fakeRouter) *Agent {
	log := slog.New(slog.NewTextHandler(tokenLeak{t}, nil))
	return New(Options{
		Node:        node,
		Port:        6783,
		Range:       netip.MustParsePrefix("10.32.0.0/12"),
		APIServer:   netip.MustParseAddr("10.96.0.1"),
		Cluster:     cluster,
		Get:         (&policyWorld{fakeCluster: cluster}).get,
		Router:      router,
		InstallCNI:  func(context.Context) (string, error) { router.installed = true; return "", nil },
		ExamineCNI:  func(context.Context, netip.Prefix) []doctor.Result { return nil },
		ProxyConfig: func(context.Context) ([]byte, error) { return nil, errors.New("connection refused") },
		Reporter:    NewReporter(node, cluster, log),
		Log:         log,
	})
}

// runFor runs an agent for a span of virtual time.
func runFor(t *testing.T, a *Agent, d time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return a.Run(ctx)
}

// prepare gives a node without state ten minutes of virtual time to get a token.
func prepare(t *testing.T, a *Agent) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	return a.Prepare(ctx, false)
}

func newToken(endpoints ...string) secret.Token {
	return secret.Token{Secret: secret.New(), Endpoints: endpoints}
}

func parse(t *testing.T, text string) secret.Token {
	t.Helper()
	token, err := secret.ParseToken(text)
	if err != nil {
		t.Error(err)
	}
	return token
}

// bubbleTest runs a subtest in virtual time.
func bubbleTest(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}
