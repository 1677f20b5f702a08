package kube

import (
	"cmp"
	"context"
	"net/netip"
	"net/url"
	"slices"

	"weft/api/workload"
	"weft/platform/kube/netpol"
)

type serviceObject struct {
	netpol.Meta `json:"metadata"`

	Spec struct {
		ClusterIPs  []string      `json:"ClusterIPs"`
		ExternalIPs []string      `json:"ExternalIPs"`
		Ports       []servicePort `json:"Ports"`
	} `json:"Spec"`
	Status struct {
		LoadBalancer struct {
			Ingress []struct {
				IP     string `json:"IP"`
				IPMode string `json:"IPMode"`
			} `json:"Ingress"`
		} `json:"LoadBalancer"`
	} `json:"Status"`
}

type servicePort struct {
	Name     string `json:"Name"`
	Protocol string `json:"Protocol"`
	Port     uint16 `json:"Port"`
	NodePort uint16 `json:"NodePort"`
}

type endpointSlice struct {
	netpol.Meta `json:"metadata"`

	Ports     []servicePort `json:"Ports"`
	Endpoints []struct {
		Addresses  []string `json:"Addresses"`
		Conditions struct {
			Ready *bool `json:"Ready"`
		} `json:"Conditions"` // nil: ready
	} `json:"Endpoints"`
}

// FindService returns the Service that a destination belongs to, for `weft doctor`. Policies judge a connection after
// kube-proxy has translated it, so only the endpoints tell whether it is allowed.
func FindService(ctx context.Context, get Getter, q workload.ServiceQuery) (workload.Service, error) {
	services, _, err := list[serviceObject](ctx, get, "/api/v1/services")
	if err != nil {
		return workload.Service{}, err
	}

	var found workload.Service
	for key, s := range services {
		if port, ok := s.portAt(q); ok {
			found.Name = key
			found.Backends, err = s.readyBackends(ctx, get, port, q.To.Addr().Is6())
			return found, err
		}
		// The destination may be the Service's address with a port that the Service does not have.
		if slices.Contains(s.Spec.ClusterIPs, q.To.Addr().String()) {
			found.Name = key
		}
	}
	return found, nil
}

// portAt returns the port of the Service to which kube-proxy translates a destination: a service port on one of the
// Service's addresses, or a NodePort on this node.
func (s *serviceObject) portAt(q workload.ServiceQuery) (servicePort, bool) {
	addrs := slices.Concat(s.Spec.ClusterIPs, s.Spec.ExternalIPs)
	for _, balancer := range s.Status.LoadBalancer.Ingress {
		// In mode Proxy, kube-proxy leaves the address to the load balancer.
		if balancer.IPMode != "Proxy" {
			addrs = append(addrs, balancer.IP)
		}
	}

	hasAddr := slices.Contains(addrs, q.To.Addr().String())
	for _, p := range s.Spec.Ports {
		isServicePort := hasAddr && p.Port == q.To.Port()
		isNodePort := q.Local && p.NodePort == q.To.Port()
		if cmp.Or(p.Protocol, "TCP") == q.Protocol && (isServicePort || isNodePort) {
			return p, true
		}
	}
	return servicePort{}, false
}

// readyBackends returns the ready endpoints of a port in one address family.
func (s *serviceObject) readyBackends(
	ctx context.Context, get Getter, port servicePort, ipv6 bool,
) (found []netip.AddrPort, err error) {
	path := "/apis/discovery.k8s.io/v1/namespaces/" + url.PathEscape(s.Namespace) + "/endpointslices"
	all, _, err := list[endpointSlice](ctx, get, path)
	for _, slice := range all {
		// A slice belongs to its Service by a label, and its ports correspond to the Service's by name.
		i := slices.IndexFunc(slice.Ports, func(p servicePort) bool { return p.Name == port.Name })
		if i < 0 || slice.Labels["kubernetes.io/service-name"] != s.Name {
			continue
		}

		for _, e := range slice.Endpoints {
			unready := e.Conditions.Ready != nil && !*e.Conditions.Ready
			if len(e.Addresses) == 0 || unready {
				continue
			}
			// kube-proxy uses only the first address of an endpoint.
			if a, err := netip.ParseAddr(e.Addresses[0]); err == nil && a.Is6() == ipv6 {
				found = append(found, netip.AddrPortFrom(a, slice.Ports[i].Port))
			}
		}
	}

	slices.SortFunc(found, netip.AddrPort.Compare)
	return slices.Compact(found), err
}
