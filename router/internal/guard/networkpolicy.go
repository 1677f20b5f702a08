package guard

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"weft/mesh"
	"weft/router/doctor"
)

// policyDenial names the Kubernetes network policies that isolate a pod, if none of them allows a connection.
type policyDenial struct {
	Egress   bool   `json:",omitempty"` // the pod is the source
	Policies string `json:",omitempty"` // empty: the connection is allowed
}

// judge returns this host's verdict, by access rules and by the network policies of its pods.
func (g *Guard) judge(p *plan, q query) verdict {
	v := p.judge(q)
	g.judgeRoutes(q, &v)
	if g.o.Host == nil {
		return v
	}
	c := g.o.Host()
	for i, source := range q.Sources {
		if by, denied := c.Policy.Denies(source, q.Target, q.Proto, q.Port); denied && source != c.Node.Addr.Addr() {
			if v.Denied == nil {
				v.Denied = map[int]policyDenial{}
			}
			v.Denied[i] = policyDenial{by.Egress, shorten(strings.Join(by.Policies, ", "))}
		}
	}
	return v
}

func (d policyDenial) result() doctor.Result {
	direction := "ingress"
	if d.Egress {
		direction = "egress"
	}
	return doctor.Result{
		Check: "access",
		Text:  fmt.Sprintf("is denied by NetworkPolicy: no %s rule matches in %s", direction, shorten(d.Policies)),
		Try:   fmt.Sprintf("add an %s rule to one of these policies, or to a new one", direction),
	}
}

// egressProblems asks the nodes of a connection's sources whether they let it leave. It returns the results of the
// sources for which one does not, or does not answer, by index.
func (g *Guard) egressProblems(ctx context.Context, p *plan, st *mesh.State, q query) map[int]doctor.Result {
	var mu sync.Mutex
	var all sync.WaitGroup
	problems := map[int]doctor.Result{}
	for _, h := range st.Hosts {
		owns := func(a netip.Addr) bool { return p.owns(h.ID.String(), a) }
		if owns(q.Target) || !slices.ContainsFunc(q.Sources, owns) || !h.Self && !h.Record.Has(mesh.FeaturePolicy) {
			continue
		}
		all.Go(func() {
			var v verdict
			var err error
			if h.Self {
				v = g.judge(p, q)
			} else {
				v, err = g.ask(ctx, h.ID, q)
			}
			mu.Lock()
			defer mu.Unlock()
			for i, source := range q.Sources {
				if d, denied := v.Denied[i]; denied && owns(source) {
					problems[i] = d.result()
				} else if err != nil && owns(source) {
					problems[i] = doctor.Result{
						Check: "access",
						Text:  fmt.Sprintf("cannot be checked, because the source's host does not answer: %v", err),
						Try:   "weft doctor " + nickname(st, h.ID),
					}
				}
			}
		})
	}
	all.Wait()
	return problems
}

// withPolicies returns what becomes of a result for source i that the access rules allow.
func (c connection) withPolicies(allowed doctor.Result, v verdict, i int) doctor.Result {
	if r, found := c.egress[i]; found {
		return r
	}
	if d, denied := v.Denied[i]; denied {
		return d.result()
	}
	return allowed
}
