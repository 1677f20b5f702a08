package netpol

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"
	"time"
)

// Meta is the metadata of a Kubernetes object.
type Meta struct {
	Namespace, Name   string
	UID               string
	ResourceVersion   string
	CreationTimestamp time.Time
	Labels            map[string]string
}

// Key returns NAMESPACE/NAME, or /NAME for a Namespace.
func (m Meta) Key() string { return m.Namespace + "/" + m.Name }

// Metadata returns m. It gives access to the metadata of any object.
func (m *Meta) Metadata() *Meta { return m }

// Namespace is a Kubernetes Namespace.
type Namespace struct {
	Meta `json:"metadata"`
}

// Pod holds the parts of a Kubernetes Pod that policies depend on.
type Pod struct {
	Meta
	Node string
	// Addr is the IPv4 address in its status. It is invalid if the pod has finished or uses the host's network.
	Addr  netip.Addr
	Ports []NamedPort
	// Detached is set if it has finished or uses the host's network, so that no address in the mesh stands for it.
	Detached bool
	// Mirror is set if UID comes from the annotation of a static pod's mirror, which any creator of a Pod can write.
	Mirror bool
}

// NamedPort is a container port that policies can refer to.
type NamedPort struct {
	Name, Protocol string
	ContainerPort  uint16
}

// UnmarshalJSON decodes a Pod as the API server sends it. The mirror of a static pod gets the UID that the kubelet
// gives to CNI plugins.
func (p *Pod) UnmarshalJSON(data []byte) error {
	type container struct {
		RestartPolicy string
		Ports         []NamedPort
	}
	var raw struct {
		Metadata struct {
			Meta
			Annotations struct {
				Mirror string `json:"kubernetes.io/config.mirror"`
			}
		}
		Spec struct {
			NodeName                   string
			HostNetwork                bool
			Containers, InitContainers []container
		}
		Status struct {
			Phase  string
			PodIPs []struct{ IP string }
		}
	}
	if err := json.Unmarshal(data, &raw); err != nil {
		return err
	}

	*p = Pod{Meta: raw.Metadata.Meta, Node: raw.Spec.NodeName, Mirror: raw.Metadata.Annotations.Mirror != ""}
	p.UID = cmp.Or(raw.Metadata.Annotations.Mirror, p.UID)

	// An init container that always restarts is a sidecar, whose ports count. Policies need only the ports with names.
	sidecars := slices.DeleteFunc(raw.Spec.InitContainers,
		func(c container) bool { return c.RestartPolicy != "Always" })
	for _, c := range append(raw.Spec.Containers, sidecars...) {
		p.Ports = append(p.Ports, slices.DeleteFunc(c.Ports, func(port NamedPort) bool { return port.Name == "" })...)
	}

	// The address in the status of such a pod is the node's, or may already belong to another pod.
	if raw.Spec.HostNetwork || raw.Status.Phase == "Succeeded" || raw.Status.Phase == "Failed" {
		p.Detached = true
		return nil
	}
	for _, ip := range raw.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil && a.Is4() {
			p.Addr = a
		}
	}
	return nil
}

// Policy is a NetworkPolicy of networking.k8s.io/v1.
type Policy struct {
	Meta `json:"metadata"`
	Spec struct {
		PodSelector     Selector
		PolicyTypes     []string
		Ingress, Egress []Rule
	}
}

// Rule is an ingress rule, which has From, or an egress rule, which has To. An empty list matches everything.
type Rule struct {
	From, To []Peer
	Ports    []Port
}

// Peer selects pods or addresses. One without fields comes from a later version of the API, and selects nothing.
type Peer struct {
	PodSelector, NamespaceSelector *Selector
	IPBlock                        *IPBlock
}

// IPBlock selects the addresses of a prefix, with exceptions.
type IPBlock struct {
	CIDR   string
	Except []string
}

// Port selects destination ports.
type Port struct {
	Protocol string // empty: TCP
	Port     any    // a float64, the name of a container port, or nil for all ports
	EndPort  uint16
}

// Selector is a label selector. An empty one matches everything.
type Selector struct {
	MatchLabels      map[string]string
	MatchExpressions []Requirement
}

// Requirement is an expression of a label selector.
type Requirement struct {
	Key, Operator string
	Values        []string
}

// matcher returns a function that evaluates s. A nil selector matches everything.
func (s *Selector) matcher() func(labels map[string]string) bool {
	var all []Requirement
	if s != nil {
		// The labels become a list, because iterating over a map for each pod would be several times slower.
		for key, value := range s.MatchLabels {
			all = append(all, Requirement{key, "In", []string{value}})
		}
		all = append(all, s.MatchExpressions...)
	}

	return func(labels map[string]string) bool {
		return !slices.ContainsFunc(all, func(r Requirement) bool { return !r.matches(labels) })
	}
}

func (r Requirement) matches(labels map[string]string) bool {
	value, exists := labels[r.Key]
	switch r.Operator {
	case "In":
		return exists && slices.Contains(r.Values, value)
	case "NotIn":
		return !exists || !slices.Contains(r.Values, value)
	case "Exists":
		return exists
	case "DoesNotExist":
		return !exists
	}
	return false
}

// rulesFor returns the rules of one direction, and whether the policy applies to it. The API server fills in
// PolicyTypes.
func (p *Policy) rulesFor(egress bool) (rules []Rule, applies bool) {
	if egress {
		return p.Spec.Egress, slices.Contains(p.Spec.PolicyTypes, "Egress")
	}
	return p.Spec.Ingress, slices.Contains(p.Spec.PolicyTypes, "Ingress")
}
