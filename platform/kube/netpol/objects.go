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
	Namespace         string            `json:"Namespace"`
	Name              string            `json:"Name"`
	UID               string            `json:"UID"`
	ResourceVersion   string            `json:"ResourceVersion"`
	CreationTimestamp time.Time         `json:"CreationTimestamp"`
	Labels            map[string]string `json:"Labels"`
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
	Node string `json:"Node"`
	// Addr is the IPv4 address in its status. It is invalid if the pod has finished or uses the host's network.
	Addr  netip.Addr  `json:"Addr"`
	Ports []NamedPort `json:"Ports"`
	// Detached is set if it has finished or uses the host's network, so that no address in the mesh stands for it.
	Detached bool `json:"Detached"`
	// Mirror is set if UID comes from the annotation of a static pod's mirror, which any creator of a Pod can write.
	Mirror bool `json:"Mirror"`
}

// NamedPort is a container port that policies can refer to.
type NamedPort struct {
	Name          string `json:"Name"`
	Protocol      string `json:"Protocol"`
	ContainerPort uint16 `json:"ContainerPort"`
}

// UnmarshalJSON decodes a Pod as the API server sends it. A static pod, which the kubelet runs from a file, appears
// there as a mirror with another UID. The Pod gets the original UID, because the kubelet gives that to CNI plugins.
func (p *Pod) UnmarshalJSON(data []byte) error {
	type container struct {
		RestartPolicy string      `json:"RestartPolicy"`
		Ports         []NamedPort `json:"Ports"`
	}
	var raw struct {
		Metadata struct {
			Meta
			Annotations struct {
				Mirror string `json:"kubernetes.io/config.mirror"`
			} `json:"Annotations"`
		} `json:"Metadata"`
		Spec struct {
			NodeName       string      `json:"NodeName"`
			HostNetwork    bool        `json:"HostNetwork"`
			Containers     []container `json:"Containers"`
			InitContainers []container `json:"InitContainers"`
		} `json:"Spec"`
		Status struct {
			Phase  string `json:"Phase"`
			PodIPs []struct {
				IP string `json:"IP"`
			} `json:"PodIPs"`
		} `json:"Status"`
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
		PodSelector Selector `json:"PodSelector"`
		PolicyTypes []string `json:"PolicyTypes"`
		Ingress     []Rule   `json:"Ingress"`
		Egress      []Rule   `json:"Egress"`
	} `json:"Spec"`
}

// Rule is an ingress rule, which has From, or an egress rule, which has To. An empty list matches everything.
type Rule struct {
	From  []Peer `json:"From"`
	To    []Peer `json:"To"`
	Ports []Port `json:"Ports"`
}

// Peer selects pods or addresses. One without fields comes from a later version of the API, and selects nothing.
type Peer struct {
	PodSelector       *Selector `json:"PodSelector"`
	NamespaceSelector *Selector `json:"NamespaceSelector"`
	IPBlock           *IPBlock  `json:"IPBlock"`
}

// IPBlock selects the addresses of a prefix, with exceptions.
type IPBlock struct {
	CIDR   string   `json:"CIDR"`
	Except []string `json:"Except"`
}

// Port selects destination ports.
type Port struct {
	Protocol string `json:"Protocol"` // empty: TCP
	Port     any    `json:"Port"`     // a float64, the name of a container port, or nil for all ports
	EndPort  uint16 `json:"EndPort"`
}

// Selector is a label selector. An empty one matches everything.
type Selector struct {
	MatchLabels      map[string]string `json:"MatchLabels"`
	MatchExpressions []Requirement     `json:"MatchExpressions"`
}

// Requirement is an expression of a label selector.
type Requirement struct {
	Key      string   `json:"Key"`
	Operator string   `json:"Operator"`
	Values   []string `json:"Values"`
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
