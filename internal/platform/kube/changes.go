package kube

import (
	"slices"
	"sync"

	"weft/internal/platform/kube/netpol"
)

// maxChanges limits the changes of pods that are kept. More of them count as a change of everything.
const maxChanges = 4096

// changes collects what has happened since the enforcer last looked. It judges them only then, because a compilation
// that is under way changes which of them matter.
type changes struct {
	mu   sync.Mutex // guards the fields below
	all  bool
	pods [][2]*netpol.Pod // before and after
}

// add records the change of a pod. Two nil pods stand for any other change.
func (c *changes) add(before, after *netpol.Pod) {
	c.mu.Lock()
	defer c.mu.Unlock()

	unspecified := before == nil && after == nil
	c.all = c.all || unspecified || len(c.pods) == maxChanges
	if !c.all {
		c.pods = append(c.pods, [2]*netpol.Pod{before, after})
	}
}

// take forgets the changes, and reports whether they can alter the rules that d describes. If d is nil, all can.
func (c *changes) take(d *netpol.Dependencies) bool {
	c.mu.Lock()
	all, pods := c.all, c.pods
	c.all, c.pods = false, nil
	c.mu.Unlock()

	return all || d == nil || slices.ContainsFunc(pods, func(p [2]*netpol.Pod) bool { return d.Affects(p[0], p[1]) })
}
