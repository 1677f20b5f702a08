package ipam

import (
	"fmt"
	"testing"
)

// An evicted host that was taken over is granted space by a member that has not learned of the eviction. One voter
// then takes over again, which none does for a host that is merely dead.
func TestEvictedHostLosesLateGrant(t *testing.T) {
	for _, evicted := range []bool{false, true} {
		w := threeOwners(t, 4)
		w.dead[host(3)] = true
		w.rmpeer(2, 3)
		w.converge()
		w.want("taken over", w.usable(w.hosts...), "A[10.0.0.0/25] B[10.0.0.128/25] C[] D[] ")

		w.dead[host(3)] = false
		w.converge()
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		w.give(host(4), host(3), "10.0.0.96/27")
		w.converge()
		w.want("given", w.usable(w.hosts...), "A[10.0.0.0/26] B[10.0.0.128/25] C[10.0.0.96/27] D[10.0.0.64/27] ")

		w.dead[host(3)] = true
		want := "A[10.0.0.0/26] B[10.0.0.128/25] D[10.0.0.64/27] "
		if evicted {
			w.evicted, want = []HostID{host(3)}, "A[10.0.0.0/26 10.0.0.96/27] B[10.0.0.128/25] D[10.0.0.64/27] "
		}
		w.baseAt = 1
		w.converge()
		w.want(fmt.Sprint("evicted: ", evicted), w.usable(host(1), host(2), host(4)), want)
	}
}
