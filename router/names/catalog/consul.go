package catalog

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
)

// The JSON objects of Consul's API, with the fields that discovery clients read.

// datacenter is the name of the only datacenter.
const datacenter = "weft"

// node is a host. Its Address is the replica's, because containers cannot reach hosts.
type node struct {
	Node       string     `json:"Node"`
	Address    netip.Addr `json:"Address"`
	Datacenter string     `json:"Datacenter"`
}

type weights struct {
	Passing int `json:"Passing"`
	Warning int `json:"Warning"`
}

type service struct {
	ID      string            `json:"ID"`
	Service string            `json:"Service"`
	Address netip.Addr        `json:"Address"`
	Port    uint16            `json:"Port"`
	Tags    []string          `json:"Tags"`
	Meta    map[string]string `json:"Meta"`
	Weights weights           `json:"Weights"`
}

type check struct {
	Node        string   `json:"Node"`
	CheckID     string   `json:"CheckID"`
	Name        string   `json:"Name"`
	Status      string   `json:"Status"`
	Output      string   `json:"Output"`
	ServiceID   string   `json:"ServiceID"`
	ServiceName string   `json:"ServiceName"`
	ServiceTags []string `json:"ServiceTags"`
}

type healthEntry struct {
	Node    node    `json:"Node"`
	Service service `json:"Service"`
	Checks  []check `json:"Checks"`
}

type catalogEntry struct {
	node
	ServiceID      string            `json:"ServiceID"`
	ServiceName    string            `json:"ServiceName"`
	ServiceAddress netip.Addr        `json:"ServiceAddress"`
	ServicePort    uint16            `json:"ServicePort"`
	ServiceTags    []string          `json:"ServiceTags"`
	ServiceMeta    map[string]string `json:"ServiceMeta"`
	ServiceWeights weights           `json:"ServiceWeights"`
}

func (i instance) consulNode() node { return node{cmp.Or(i.Nickname, i.Host), i.Address, datacenter} }

// serviceID is unique on the instance's node.
func (i instance) serviceID() string { return i.serviceName + "-" + i.ID() }

// serviceMeta returns the container's ID, and each named port as port_NAME, or port_NAME_PROTO if it is not TCP.
func (i instance) serviceMeta() map[string]string {
	m := map[string]string{}
	if i.Container != "" {
		m["container"] = i.Container
	}

	for _, p := range i.Ports {
		switch {
		case p.Proto == "tcp":
			m["port_"+p.Name] = strconv.Itoa(int(p.Number))
		case p.Name != "":
			m["port_"+p.Name+"_"+p.Proto] = strconv.Itoa(int(p.Number))
		}
	}
	return m
}

// healthCheck returns the Consul check of an instance. It includes the address, port and tags, because a watching
// Traefik reloads only when the list of checks or of services changes.
func (i instance) healthCheck() check {
	return check{
		Node:        i.consulNode().Node,
		CheckID:     "service:" + i.serviceID(),
		Name:        "Container health",
		Status:      i.status,
		Output:      fmt.Sprintf("%v is %s", netip.AddrPortFrom(i.Address, i.mainPort()), i.State),
		ServiceID:   i.serviceID(),
		ServiceName: i.serviceName,
		ServiceTags: i.tags,
	}
}

func healthEntries(instances []instance) []healthEntry {
	out := []healthEntry{}
	for _, i := range instances {
		s := service{i.serviceID(), i.serviceName, i.Address, i.mainPort(), i.tags, i.serviceMeta(), weights{1, 1}}
		out = append(out, healthEntry{i.consulNode(), s, []check{i.healthCheck()}})
	}
	return out
}

func catalogEntries(instances []instance) []catalogEntry {
	out := []catalogEntry{}
	for _, e := range healthEntries(instances) {
		s := e.Service
		out = append(out, catalogEntry{e.Node, s.ID, s.Service, s.Address, s.Port, s.Tags, s.Meta, s.Weights})
	}
	return out
}
