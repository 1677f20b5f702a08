package diagnostics

import (
	"fmt"
	"net/netip"
	"slices"

	"weft/api/doctor"
	"weft/internal/advice"
)

// clusterFindings reports a Kubernetes cluster on this host whose Services have addresses in the mesh's range. A
// Service range has no route, so the search for overlapping routes misses it.
func (s *Service) clusterFindings() []doctor.Result {
	addrs, err := s.opts.Host.ClusterIPs()
	if err != nil {
		s.opts.Log.Debug("cannot read the rules of kube-proxy", "err", err)
	}
	return serviceRangeOverlap(s.opts.Mesh.State().Genesis.Range, addrs)
}

func serviceRangeOverlap(meshRange netip.Prefix, clusterIPs []netip.Addr) []doctor.Result {
	i := slices.IndexFunc(clusterIPs, meshRange.Contains)
	if i < 0 {
		return nil
	}
	return []doctor.Result{doctor.Bad("network",
		fmt.Sprintf("the mesh's range %v contains %v, the address of a Kubernetes Service: "+
			"the cluster's Services and the mesh's containers compete for such addresses", meshRange, clusterIPs[i]),
		"give the cluster a Service range outside the mesh's, or "+advice.RecreateMesh+": see docs/kubernetes.md#k3s")}
}
