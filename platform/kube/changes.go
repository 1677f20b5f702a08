package kube

import (
	"slices"
	"sync"

	"weft/platform/kube/netpol"
)

// maxChanges limits the changes of pods that are kept. More of them count as a change of everything.
const maxChanges = 4096

// pendingChanges collects the changes of the cluster that the enforcer has not yet considered. They are judged only
// when they are drained, because a compilation that is under way changes which of them matter.
type pendingChanges struct {
	mu                sync.Mutex // guards the fields below
	everythingChanged bool
	pods              [][2]*netpol.Pod // before and after
}

// add records the change of a pod. Two nil pods stand for any other change.
func (c *pendingChanges) add(before, after *netpol.Pod) {
	c.mu.Lock()
	defer c.mu.Unlock()

	unspecified := before == nil && after == nil
	c.everythingChanged = c.everythingChanged || unspecified || len(c.pods) == maxChanges
	if !c.everythingChanged {
		c.pods = append(c.pods, [2]*netpol.Pod{before, after})
	}
}

// drainAndCheck forgets the changes, and reports whether they can alter the rules that d describes. If d is nil, all
// can.
func (c *pendingChanges) drainAndCheck(d *netpol.Dependencies) bool {
	c.mu.Lock()
	all, pods := c.everythingChanged, c.pods
	c.everythingChanged, c.pods = false, nil
	c.mu.Unlock()

	return all || d == nil || slices.ContainsFunc(pods, func(p [2]*netpol.Pod) bool { return d.Affects(p[0], p[1]) })
}
