package report

import (
	"cmp"
	"net/netip"
	"slices"
)

// Catalog describes the Consul-compatible catalog. It never contains tags, which may hold secrets.
type Catalog struct {
	Address  netip.AddrPort `json:"Address"`
	Tagged   int            `json:"Tagged"`   // containers on all hosts that publish Traefik labels
	Watchers int            `json:"Watchers"` // blocking queries in progress
	Requests uint64         `json:"Requests"` // since startup
	Refused  uint64         `json:"Refused"`  // requests that got an error
}

// addServiceMetrics adds the samples for services and the catalog. Each host reports only its own replicas by name, so
// that the number of series in a mesh is linear in the number of containers.
func (set *sampleSet) addServiceMetrics(r Report) {
	if r.DNS == nil {
		return
	}

	// Count the services by health, and collect the IDs of this host's replicas by service and state. MainServices
	// omits the names that only repeat a container, such as shop-api-1 next to api.
	type key struct{ service, state string }
	states := map[string]int{"healthy": 0, "degraded": 0, "down": 0}
	localReplicas := map[key]map[string]bool{}
	all := Services(r, ServiceFilter{})
	for _, service := range MainServices(all) {
		switch service.Healthy() {
		case 0:
			states["down"]++
		case len(service.Replicas):
			states["healthy"]++
		default:
			states["degraded"]++
		}

		for _, replica := range service.Replicas {
			if replica.Host != r.Router.ID {
				continue
			}

			// Both states get a series, even if one has no replica. Replicas in other states are not counted.
			for _, state := range []string{ReplicaHealthy, ReplicaUnhealthy} {
				if localReplicas[key{service.Name, state}] == nil {
					localReplicas[key{service.Name, state}] = map[string]bool{}
				}
			}
			if ids := localReplicas[key{service.Name, replica.State}]; ids != nil {
				// A replica counts once, even if it is in several networks.
				ids[replica.ID()] = true
			}
		}
	}

	set.addGauges("weft_services", "Services in the mesh, by whether all, some or none of their replicas are healthy.",
		"state", states)
	for k, ids := range localReplicas {
		set.addGauge("weft_service_replicas", "Replicas on this host, by service and health.",
			float64(len(ids)), map[string]string{"service": k.service, "state": k.state})
	}

	set.addHealthyReplicas(r, all)
	set.addDownServices(r)
	if c := r.Catalog; c != nil {
		set.addGauge("weft_catalog_watchers", "Blocking catalog queries in progress.", float64(c.Watchers), nil)
		set.addCounter("weft_catalog_requests_total", "Catalog requests.", float64(c.Requests), nil)
		set.addCounter("weft_catalog_refused_total", "Catalog requests that got an error.", float64(c.Refused), nil)
	}
}

// addHealthyReplicas adds a sample for each name of a healthy local replica, and not only for the name that `weft
// services` lists, because that changes with aliases and scaling. There is no sample of 0, so that an alert on absent()
// covers every cause and keeps its labels.
func (set *sampleSet) addHealthyReplicas(r Report, all []Service) {
	// The replicas of an evicted host are cut off, and no other host reports them as down.
	if r.Router.Refused() {
		return
	}

	// A replica counts once, even if it has several addresses on the network.
	type series struct{ service, network string }
	healthy := map[series][]string{}
	for _, s := range withoutComposeNames(all) {
		k := series{s.Name, cmp.Or(s.Network, stringIfValid(s.Subnet))}
		for _, replica := range s.Replicas {
			isLocalAndHealthy := replica.Host == r.Router.ID && replica.State == ReplicaHealthy
			if isLocalAndHealthy && !slices.Contains(healthy[k], replica.ID()) {
				healthy[k] = append(healthy[k], replica.ID())
			}
		}
	}

	for k, ids := range healthy {
		set.addGauge("weft_service_healthy_replicas", "Healthy replicas on this host, if any, by service and network.",
			float64(len(ids)), map[string]string{"service": k.service, "network": k.network})
	}
}

// downServices returns the listed services that are down, and the other names that are down with them. The name under
// which a container is listed may change when it stops, but an alert has the earlier one.
func downServices(r Report) []Service {
	all := Services(r, ServiceFilter{WithStopped: true})
	lost := map[containerKey]bool{}
	for _, s := range MainServices(all) {
		if s.isDown() {
			for _, replica := range s.Replicas {
				lost[containerKey{replica.Host, replica.ID()}] = true
			}
		}
	}

	isLost := func(replica Replica) bool { return lost[containerKey{replica.Host, replica.ID()}] }
	return slices.DeleteFunc(withoutComposeNames(all), func(s Service) bool {
		return !s.isDown() || !slices.ContainsFunc(s.Replicas, isLost)
	})
}

// addDownServices adds samples for the services that are down. A host reports its own replicas, and those of another
// host only while that one cannot. Its replicas cannot change then, so short-lived jobs cause no churn on other hosts.
// A host that the others refuse reports none, because they all look dead to it.
func (set *sampleSet) addDownServices(r Report) {
	if r.Router.Refused() {
		return
	}

	type series struct{ service, network, host, state string }
	members := membersByID(r)
	down := map[series]bool{}
	for _, s := range downServices(r) {
		network := cmp.Or(s.Network, stringIfValid(s.Subnet))
		for _, replica := range s.Replicas {
			host := members[replica.Host]
			reportsItself := host.ID != r.Router.ID && host.State == PeerAlive && !host.RouterDown
			// The name of an exposed host would only repeat that the host is down.
			if !reportsItself && replica.Container != exposedHost {
				down[series{s.Name, network, cmp.Or(replica.Nickname, replica.Host), replica.State}] = true
			}
		}
	}

	for k := range down {
		set.addGauge("weft_service_down", "1 for each host of a service that runs on no reachable host.",
			1, map[string]string{"service": k.service, "network": k.network, "name": k.host, "state": k.state})
	}
}
