package netpol

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"
)

// Pods of other nodes come, go and change, and take each other's addresses. The result stays correct if only the
// changes that affect it are compiled.
//
//weft:stage no-race
func TestIgnoredChangesDoNotAlterTheResult(t *testing.T) {
	ignored, compiled := 0, 0
	for seed := range uint64(150) {
		g := generator{rand.New(rand.NewPCG(seed, 1))}
		in := g.cluster().on("n1")
		out, _ := Compile(in)
		dependencies := NewDependencies(in, out)

		for step := range 30 {
			var before *Pod
			after := pick(g, g.cluster().Pods...)
			after.Name, after.Node, after.UID = fmt.Sprint("new", step), "n2", fmt.Sprint(g.Uint32())
			if i := g.IntN(2 * len(in.Pods)); i < len(in.Pods) && in.Pods[i].Node != "n1" {
				before = in.Pods[i]
				in.Pods = slices.Delete(in.Pods, i, i+1)
				relabeled, moved, pending, finished := *before, *before, *before, *before
				relabeled.Labels, moved.Addr = after.Labels, after.Addr
				pending.Addr, finished.Addr, finished.Detached = netip.Addr{}, netip.Addr{}, true
				after = pick(g, nil, &relabeled, &moved, &pending, &finished)
			}
			if after != nil {
				in.Pods = append(in.Pods, after)
			}

			want, _ := Compile(in)
			if dependencies.Affects(before, after) {
				out, dependencies = want, NewDependencies(in, want)
				compiled++
				continue
			}
			ignored++
			if !reflect.DeepEqual(out, want) {
				t.Fatalf("seed %d, step %d: the change from %+v to %+v alters the result", seed, step, before, after)
			}
		}
	}

	if ignored < 500 || compiled < 500 {
		t.Errorf("%d changes were ignored, and %d compiled", ignored, compiled)
	}
}
