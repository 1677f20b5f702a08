package report

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"weft/dns"
	"weft/dns/directory"
	"weft/internal/stringers"
)

// Service is a DNS name in one network, with the replicas that it resolves to.
type Service struct {
	Name      string       `json:"Name"`               // within the mesh domain
	Network   string       `json:"Network,omitempty"`  // the name of Subnet, if it has one
	Subnet    netip.Prefix `json:"Subnet,omitzero"`    // invalid for static records, which belong to no network
	VirtualIP netip.Addr   `json:"VirtualIP,omitzero"` // as this host's containers see it
	Replicas  []Replica    `json:"Replicas"`
	// Copies are those of its Compose service on all hosts, if that has state. A superseded one is no replica.
	Copies []Copy `json:"Copies,omitempty"`
}

// Replica is a container or a static address behind a [Service].
type Replica struct {
	Host      string     `json:"Host"`                // peer ID
	Nickname  string     `json:"Nickname"`            // of the host
	Container string     `json:"Container,omitempty"` // short ID; empty for a static record
	Address   netip.Addr `json:"Address"`
	Ports     []Port     `json:"Ports,omitempty"`
	Text      []string   `json:"Text,omitempty"` // the container's TXT records
	State     string     `json:"State"`          // one of the Replica constants
	Copy      string     `json:"Copy,omitempty"` // as in Copy.Role, if its Compose service has state
}

// ID identifies the replica on its host: by its container, or else by its address.
func (r Replica) ID() string {
	if r.Container == "" {
		return r.Address.String()
	}
	return r.Container
}

// The values of Replica.State.
const (
	ReplicaHealthy     = "healthy"
	ReplicaUnhealthy   = "unhealthy"   // starting, stopping or failing its health check
	ReplicaUnknown     = "unknown"     // the router on its host is down, and cannot report changes
	ReplicaUnreachable = "unreachable" // its host has failed or stopped
	ReplicaStopped     = "stopped"     // its container exists, but does not run: see ServiceFilter
	ReplicaCompleted   = "completed"   // its container has exited by itself with status 0
)

// Port is a port that a replica exposes, or declares with the label weft.service.
type Port struct {
	Number uint16 `json:"Number"`
	Name   string `json:"Name,omitempty"`  // such as "http"; empty for a port that is only exposed
	Proto  string `json:"Proto,omitempty"` // "tcp" or "udp"; known only for a named port
}

// String formats the port as in the label weft.service.
func (p Port) String() string {
	switch {
	case p.Name == "":
		return strconv.Itoa(int(p.Number))
	case p.Proto == "tcp":
		return fmt.Sprintf("%s=%d", p.Name, p.Number)
	}
	return fmt.Sprintf("%s/%s=%d", p.Name, p.Proto, p.Number)
}

func (p Port) compare(o Port) int {
	return cmp.Or(cmp.Compare(p.Number, o.Number), cmp.Compare(p.Name, o.Name), cmp.Compare(p.Proto, o.Proto))
}

// Healthy returns the number of healthy replicas.
func (s Service) Healthy() (n int) {
	for _, r := range s.Replicas {
		if r.State == ReplicaHealthy {
			n++
		}
	}
	return n
}

// ServiceFilter selects what [Services] returns.
type ServiceFilter struct {
	MainOnly    bool // only the names that are worth listing: see [MainServices]
	WithStopped bool // also the replicas whose containers exist, but do not run
}

// Services returns a service for every name that has addresses and passes the filter, sorted by name and subnet. It
// omits the hosts that are no longer members.
func Services(r Report, filter ServiceFilter) []Service {
	if r.DNS == nil {
		return []Service{}
	}

	entries := addressEntries(r)
	if filter.WithStopped {
		entries = addStoppedEntries(r, entries)
	}
	all := servicesOf(r, entries)
	addCopies(all, r.Copies)

	switch {
	case !filter.MainOnly:
		return all
	case filter.WithStopped:
		return mainServicesWithStopped(r, all)
	}
	return MainServices(all)
}

// servicesOf groups address records into services, one for each name and subnet, and adds the ports (SRV), texts (TXT)
// and virtual IPs from the report. It modifies entries.
func servicesOf(r Report, entries []directory.Entry) []Service {
	type key struct {
		name   string
		subnet netip.Prefix
	}
	members := membersByID(r)
	details := portsAndTexts(r.DNS.Entries)
	networks := r.networkIndex()
	// Former members and WireGuard clients provide no services.
	entries = slices.DeleteFunc(entries, func(e directory.Entry) bool {
		_, isMember := members[e.Host]
		return !isMember || strings.HasPrefix(e.ID, ClientPrefix)
	})

	out := []Service{}
	index := map[key]int{}
	// service returns the element of out for a key, and adds it if necessary. The pointer is valid until the next call.
	service := func(k key) *Service {
		if _, ok := index[k]; !ok {
			index[k] = len(out)
			out = append(out,
				Service{Name: k.name, Network: networks.Name(k.subnet), Subnet: k.subnet, Replicas: []Replica{}})
		}
		return &out[index[k]]
	}

	for _, found := range networks.Services(entries) {
		s := service(key{found.Name, found.Subnet})
		for _, w := range found.Workloads {
			// details has only the ports and texts of a replica.
			replica := details[containerKey{w.Host, w.ID}]
			replica.Host, replica.Nickname, replica.Container = w.Host, members[w.Host].Nickname, w.ID
			replica.Address, replica.State = w.Addr, string(w.State)
			s.Replicas = append(s.Replicas, replica)
		}
	}

	// A virtual IP is listed even while it has no replica.
	for _, v := range r.VirtualIPs {
		service(key{v.Name, v.Subnet}).VirtualIP = v.Address
	}

	for _, s := range out {
		slices.SortFunc(s.Replicas, func(a, b Replica) int {
			return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.Host, b.Host),
				a.Address.Compare(b.Address), cmp.Compare(a.Container, b.Container))
		})
	}
	slices.SortFunc(out, compareServices)
	return out
}

func compareServices(a, b Service) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet))
}

// MainServices omits the names that only repeat a container, such as shop-api-1 next to api. It keeps every name
// with several replicas or a virtual IP, and the shortest name of each replica that has no such name.
func MainServices(all []Service) []Service {
	type key struct {
		containerKey
		addr netip.Addr
	}
	alwaysListed := func(s Service) bool { return len(s.Replicas) != 1 || s.VirtualIP.IsValid() }
	keyOf := func(r Replica) key { return key{containerKey{r.Host, r.Container}, r.Address} }

	all = withoutComposeNames(all)
	// Choose the name under which each replica is listed: one that is always listed, or else its shortest.
	listedAs := map[key]Service{}
	for _, s := range all {
		for _, r := range s.Replicas {
			current, ok := listedAs[keyOf(r)]
			shorter := ok && !alwaysListed(current) && len(s.Name) < len(current.Name)
			if !ok || alwaysListed(s) || shorter {
				listedAs[keyOf(r)] = s
			}
		}
	}

	// Omit the other names that mean only that one container. Static records are all kept.
	return slices.DeleteFunc(all, func(s Service) bool {
		return !alwaysListed(s) && s.Replicas[0].Container != "" && listedAs[keyOf(s.Replicas[0])].Name != s.Name
	})
}

// withoutComposeNames omits a name such as shop-api-1 if all of its replicas are also named api. Compose numbers
// containers from 1 on every host, so such names are shared too.
func withoutComposeNames(all []Service) []Service {
	type key struct {
		name, host string
		addr       netip.Addr
	}
	hasName := map[key]bool{}
	for _, s := range all {
		for _, r := range s.Replicas {
			hasName[key{s.Name, r.Host, r.Address}] = true
		}
	}

	return slices.DeleteFunc(slices.Clone(all), func(s Service) bool {
		// Compose names a container PROJECT-SERVICE-NUMBER. Remove the number first.
		stem := strings.TrimRight(s.Name, "0123456789")
		separator := "-"
		// Compose 1 separates the parts with underscores.
		if strings.HasSuffix(stem, "_") {
			separator = "_"
		}

		suffix, hasMore := strings.CutSuffix(stem, separator)
		for hasMore && !s.VirtualIP.IsValid() {
			// The project's name may contain the separator too, so each suffix is tried as the service's name.
			_, suffix, hasMore = strings.Cut(suffix, separator)
			lacksName := func(r Replica) bool { return !hasName[key{suffix, r.Host, r.Address}] }
			if hasMore && !slices.ContainsFunc(s.Replicas, lacksName) {
				return true
			}
		}
		return false
	})
}

// containerKey identifies a container in the mesh.
type containerKey struct{ host, container string }

// membersByID returns the hosts that may still run containers, by peer ID.
func membersByID(r Report) map[string]Peer {
	members := map[string]Peer{}
	for _, p := range r.Router.Members() {
		members[p.ID] = p
	}
	return members
}

// addressEntries returns the names that have addresses, as package directory describes them.
func addressEntries(r Report) (entries []directory.Entry) {
	if r.DNS == nil {
		return nil
	}

	routerDown := map[string]bool{}
	for _, p := range r.Router.Peers {
		routerDown[p.ID] = p.RouterDown
	}

	for _, e := range r.DNS.Entries {
		// SRV, TXT and CNAME records have no address.
		if !e.Address.IsValid() {
			continue
		}
		entries = append(entries, directory.Entry{
			Name:   e.Name,
			Host:   e.Peer,
			ID:     e.Container,
			Addr:   e.Address,
			Subnet: e.Subnet,
			State:  directory.StateOf(e.Unhealthy, dns.HostState{Hidden: e.Hidden, RouterDown: routerDown[e.Peer]}),
		})
	}
	return entries
}

// balanceMarks are dns.BalanceMark and dns.AffinityMark: TXT records that configure a virtual IP, and do not describe
// the container.
var balanceMarks = []string{"weft.balance", "weft.balance.affinity=client"}

// portsAndTexts returns the Ports and Text of each container, from its SRV and TXT records under any name.
func portsAndTexts(entries []DNSEntry) map[containerKey]Replica {
	details := map[containerKey]Replica{}
	for _, e := range entries {
		otherType := e.Type != "SRV" && e.Type != "TXT"
		if e.Container == "" || otherType || slices.Contains(balanceMarks, e.Data) {
			continue
		}

		key := containerKey{e.Peer, e.Container}
		d := details[key]
		if e.Type == "TXT" {
			d.Text = append(d.Text, e.Data)
		} else if p, ok := parseSRVPort(e); ok {
			d.Ports = append(d.Ports, p)
		}
		details[key] = d
	}

	// A container with several names has the same records under each of them.
	for k, d := range details {
		slices.Sort(d.Text)
		d.Ports, d.Text = distinctPorts(d.Ports), slices.Compact(d.Text)
		details[k] = d
	}
	return details
}

// parseSRVPort parses an SRV record. Its data is "PORT TARGET", and its name begins with _SERVICE._PROTO if the port
// has a name.
func parseSRVPort(e DNSEntry) (Port, bool) {
	number, _, _ := strings.Cut(e.Data, " ")
	n, err := strconv.ParseUint(number, 10, 16)
	p := Port{Number: uint16(n)}
	if labels := strings.SplitN(e.Name, ".", 3); len(labels) > 1 &&
		strings.HasPrefix(labels[0], "_") && strings.HasPrefix(labels[1], "_") {
		p.Name, p.Proto = labels[0][1:], labels[1][1:]
	}
	return p, err == nil
}

// distinctPorts sorts ports, and removes duplicates and the unnamed form of a port that also has a name.
func distinctPorts(ports []Port) (out []Port) {
	slices.SortFunc(ports, Port.compare)
	ports = slices.Compact(ports)
	for i, p := range ports {
		// The unnamed form sorts directly before the named ones of the same number.
		if p.Name != "" || i+1 == len(ports) || ports[i+1].Number != p.Number {
			out = append(out, p)
		}
	}
	return out
}

// RenderServices formats one line per service.
func RenderServices(services []Service) string { return renderRows(serviceRows(services)) }

// RenderServicesWithStopped is [RenderServices] with a column for the hosts of stopped replicas.
func RenderServicesWithStopped(services []Service) string {
	rows := serviceRows(services)
	rows[0] = append(rows[0], "STOPPED ON")
	for i, s := range services {
		rows[i+1] = append(rows[i+1], shortList(s.stoppedOn()))
	}
	return renderRows(rows)
}

// serviceRows returns the header and one row for each service, with the ports and hosts of all its replicas.
func serviceRows(services []Service) [][]string {
	rows := [][]string{{"NAME", "NETWORK", "VIRTUAL IP", "HEALTHY", "PORTS", "HOSTS"}}
	for _, service := range services {
		var ports []Port
		hosts := map[string]bool{}
		for _, r := range service.Replicas {
			ports = append(ports, r.Ports...)
			hosts[cmp.Or(r.Nickname, r.Host)] = true
		}

		rows = append(rows, []string{
			service.Name,
			service.networkText(),
			stringIfValid(service.VirtualIP),
			fmt.Sprintf("%d/%d", service.Healthy(), len(service.Replicas)),
			portList(distinctPorts(ports)),
			shortList(slices.Sorted(maps.Keys(hosts))),
		})
	}
	return rows
}

// RenderReplicas formats one line per replica.
func RenderReplicas(services []Service) string {
	rows := [][]string{{"NAME", "HOST", "CONTAINER", "ADDRESS", "PORTS", "STATE", "NETWORK"}}
	for _, s := range services {
		for _, r := range s.Replicas {
			rows = append(rows, []string{
				s.Name, cmp.Or(r.Nickname, r.Host), r.Container, r.Address.String(), portList(r.Ports), r.State,
				s.networkText(),
			})
		}
	}
	return renderRows(rows)
}

// networkText names the service's network, by its subnet if it has no name.
func (s Service) networkText() string { return cmp.Or(s.Network, stringIfValid(s.Subnet)) }

func stringIfValid[T interface {
	IsValid() bool
	String() string
}](v T) string {
	if !v.IsValid() {
		return ""
	}
	return v.String()
}

func portList(ports []Port) string {
	return shortList(stringers.Strings(ports))
}
