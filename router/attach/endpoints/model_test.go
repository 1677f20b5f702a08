package endpoints

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

var (
	networks = []string{"a", "b"} // in one subnet, so that addresses can move between them
	statics  = []netip.Addr{netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")}
)

// container is Docker's view of a container.
type container struct {
	name      string
	running   bool
	removed   bool
	networks  map[string]netip.Addr // those that it is connected to, with their static addresses
	endpoints map[string]Endpoint   // by network, from CreateEndpoint to DeleteEndpoint
	joining   Endpoint              // between Join and the moment at which it gets its address
	releasing netip.Addr            // between DeleteEndpoint and ReleaseAddress
	had       map[netip.Addr]bool   // its addresses at the last start, unless it has changed networks since

	steps       []func() // the rest of the operation in progress, for which Docker has locked it
	interrupted bool     // the router has restarted during the operation
	disturbed   bool     // the operation overlaps an interrupted one, so it may fail
}

// model is libnetwork, which runs one operation per container and interleaves their calls to the driver.
type model struct {
	t          *rapid.T
	driver     *driver
	named      bool // Docker names the container in RequestAddress
	booting    bool // Docker is not serving its API
	restarted  bool // either side has restarted, so calls may have been lost
	containers []*container
	serial     int
}

func (m *model) chance(what string, oneIn int) bool {
	return rapid.IntRange(1, oneIn).Draw(m.t, what) == oneIn
}

// sometimesTwice makes a call, and may repeat it.
func (m *model) sometimesTwice(call func()) {
	call()
	if m.chance("repeat", 4) {
		call()
	}
}

// next makes steps the next ones of the container's operation.
func (c *container) next(steps ...func()) { c.steps = append(steps, c.steps...) }

func (m *model) listed() map[string]Listed {
	if m.booting {
		return nil
	}
	listed := map[string]Listed{}
	for _, c := range m.containers {
		if !c.removed {
			listed[c.name] = Listed{c.name, c.running, maps.Clone(c.networks)}
		}
	}
	return listed
}

// match is the first half of RequestAddress. Any container that Docker has locked appears to be starting, and others
// may on a busy host.
func (m *model) match(r Request) []Kept {
	certain, ifStarting := r.Match(m.driver.leases.Available(r, m.driver.kept()), m.listed())
	if len(certain) > 0 {
		return certain
	}
	return slices.DeleteFunc(ifStarting, func(k Kept) bool {
		locked := func(c *container) bool { return c.name == k.Container && len(c.steps) > 0 }
		return !m.booting && !slices.ContainsFunc(m.containers, locked) && !m.chance("slow", 8)
	})
}

// connect schedules the calls that connect a container to a network. After a failure it undoes them, and calls failed.
func (m *model) connect(c *container, network string, failed func()) {
	m.serial++
	ep := Endpoint{Network: network, ID: fmt.Sprint("e", m.serial)}
	req := Request{Wanted: c.networks[network], Range: dynamicRange}
	if m.named {
		req.Name = c.name
	}

	// As on a bridge, a request may be refused if it begins before Docker has released the address.
	early := false
	releasing := func(o *container) bool { return o.releasing.IsValid() && o.releasing == req.Wanted }
	fails := func(call string, err error) bool {
		m.t.Logf("%s: %s %s %v: %v", c.name, call, ep.ID, ep.Addr, err)
		refusable := call == "RequestAddress" && (early || slices.ContainsFunc(m.containers, releasing))
		if err != nil && !c.disturbed && !refusable {
			m.t.Fatalf("%s: %s failed: %v", c.name, call, err)
		}
		if err == nil && !m.chance("fail", 12) {
			return false
		}

		c.steps = []func(){failed}
		if _, created := c.endpoints[network]; created {
			m.disconnect(c, network, true, func() {})
		} else if ep.Addr.IsValid() {
			c.next(func() { m.driver.release(ep.Addr) })
		}
		return true
	}

	var matched []Kept
	match := func() {
		early = slices.ContainsFunc(m.containers, releasing)
		matched = m.match(req)
	}
	request := func() {
		addr, err := m.driver.obtain(req, matched)
		if err == nil && m.chance("crash before the response", 40) {
			m.restartRouter()
			// Docker retries.
			addr, err = m.driver.obtain(req, m.match(req))
		}
		if err == nil {
			ep.Addr = addr
		}
		fails("RequestAddress", err)
	}
	create := func() {
		var err error
		m.sometimesTwice(func() { err = m.driver.create(ep) })
		if err == nil {
			c.endpoints[network] = ep
		}
		fails("CreateEndpoint", err)
	}
	join := func() {
		var err error
		m.sometimesTwice(func() { err = m.driver.join(ep.ID) })
		if !fails("Join", err) {
			c.joining = ep
		}
	}
	take := func() {
		c.joining = Endpoint{}
		fails("take", m.driver.take(c.name, ep))
	}

	c.next(match, request, create, join, take)
}

// disconnect schedules the calls that disconnect a container from a network, with deleted between them.
func (m *model) disconnect(c *container, network string, starting bool, deleted func()) {
	ep := c.endpoints[network]
	c.next(func() {
		m.t.Logf("%s: DeleteEndpoint %s", c.name, ep.ID)
		delete(c.endpoints, network)
		m.sometimesTwice(func() { m.driver.delete(c.name, ep.ID, starting) })
		c.releasing = ep.Addr
		deleted()
	}, func() {
		c.releasing = netip.Addr{}
		m.t.Logf("%s: ReleaseAddress %v", c.name, ep.Addr)
		if m.chance("the router is down", 40) {
			m.restartRouter()
			return
		}
		m.driver.release(ep.Addr)
	})
}

func (m *model) start(c *container) {
	c.next(func() {
		c.running = true
		has := map[netip.Addr]bool{}
		for _, e := range c.endpoints {
			has[e.Addr] = true
		}
		if m.named && !c.disturbed && c.had != nil && !maps.Equal(has, c.had) {
			m.t.Fatalf("%s has the addresses %v, but had %v", c.name, has, c.had)
		}

		c.had = nil
		// If the lengths differ, the container also has an address on a network that it has left.
		if len(m.driver.lists[c.name]) == len(has) {
			c.had = has
		}
	})

	for _, network := range slices.Sorted(maps.Keys(c.networks)) {
		c.next(func() { m.connect(c, network, func() { m.exit(c) }) })
	}
}

// exit ends a container's process, and schedules the cleanup.
func (m *model) exit(c *container) {
	m.driver.alive[c.name] = false
	c.next(func() { c.running = false })
	for _, network := range slices.Sorted(maps.Keys(c.endpoints)) {
		m.disconnect(c, network, false, func() {})
	}
}

// toggle connects a container to a network, or disconnects it. A static address is available as soon as the endpoint
// that had it is deleted.
func (m *model) toggle(c *container, network string) {
	c.had = nil
	leave := func() {
		static := c.networks[network]
		delete(c.networks, network)
		if static.IsValid() && m.chance("hand over", 2) {
			m.handOver(network, static)
		}
	}

	_, connected := c.networks[network]
	switch {
	case connected && c.running:
		m.disconnect(c, network, m.chance("just started", 3), leave)
	case connected:
		leave()
	default:
		static := rapid.SampledFrom(statics).Draw(m.t, "static")
		taken := func(o *container) bool { return slices.Contains(slices.Collect(maps.Values(o.networks)), static) }
		if slices.ContainsFunc(m.containers, taken) || m.chance("dynamic", 3) {
			static = netip.Addr{}
		}
		c.networks[network] = static
		if c.running {
			m.connect(c, network, leave)
		}
	}
}

// inspect is the driver's reaction to an event, which may come at any time while the container is not locked.
func (m *model) inspect(c *container) {
	m.driver.remain(c.name, func(e Endpoint) bool {
		_, connected := c.networks[e.Network]
		return connected
	})
}

func (m *model) remove(c *container) {
	c.removed = true
	clear(c.networks)
}

func (m *model) add() *container {
	m.serial++
	c := &container{name: fmt.Sprint("c", m.serial), networks: map[string]netip.Addr{}, endpoints: map[string]Endpoint{}}
	m.containers = append(m.containers, c)
	return c
}

// handOver starts a new container with a static address that has just become free, and lets it make some calls at once.
func (m *model) handOver(network string, static netip.Addr) {
	c := m.add()
	c.disturbed = m.recovering()
	c.networks[network] = static
	m.start(c)
	for range rapid.IntRange(0, 6).Draw(m.t, "head start") {
		if len(c.steps) > 0 {
			m.act(c)
		}
	}
}

// act advances a container's operation by one step, or begins another.
func (m *model) act(c *container) {
	if len(c.steps) > 0 {
		step := c.steps[0]
		c.steps = c.steps[1:]
		step()
		return
	}

	c.interrupted = false
	c.disturbed = m.recovering()
	op := rapid.SampledFrom([]string{"start or stop", "network", "start or stop", "network", "inspect", "remove"}).Draw(m.t, "op")
	m.t.Logf("%s (running: %t, on %v): %s", c.name, c.running, c.networks, op)
	switch {
	case c.removed:
		m.inspect(c)
		m.containers = slices.DeleteFunc(m.containers, func(o *container) bool { return o == c })
	case op == "inspect":
		m.inspect(c)
	case op == "network":
		m.toggle(c, rapid.SampledFrom(networks).Draw(m.t, "network"))
	case c.running:
		m.exit(c)
	case op == "remove":
		m.remove(c)
		m.toggle(m.add(), networks[0])
	default:
		m.start(c)
	}
}

// recovering reports whether Docker may still owe a call for a lease of an earlier router.
func (m *model) recovering() bool {
	return slices.ContainsFunc(m.containers, func(c *container) bool { return c.interrupted && len(c.steps) > 0 })
}

func (m *model) restartRouter() {
	m.t.Log("the router restarts")
	m.restarted = true
	var unfinished []Endpoint
	for _, c := range m.containers {
		c.interrupted, c.disturbed = len(c.steps) > 0, true
		if c.joining.ID != "" {
			unfinished = append(unfinished, c.joining)
		}
	}
	m.driver.restart(unfinished)
}

// restartDocker abandons all operations. Docker then deletes its old endpoints before it starts any container.
func (m *model) restartDocker() {
	m.t.Log("Docker restarts")
	m.restarted = true
	m.driver.leases.DockerLost()
	for _, c := range m.containers {
		c.steps = nil
		c.releasing = netip.Addr{}
		c.joining = Endpoint{}
		m.exit(c)
	}
	m.finish()

	m.booting = true
	for _, c := range m.containers {
		c.interrupted, c.disturbed = false, false
		if !c.removed && m.chance("restart policy", 2) {
			m.start(c)
		}
	}
	m.finish()
	m.booting = false
}

// finish completes all operations in progress.
func (m *model) finish() {
	for {
		busy := slices.DeleteFunc(slices.Clone(m.containers), func(c *container) bool { return len(c.steps) == 0 })
		if len(busy) == 0 {
			return
		}
		m.act(busy[rapid.IntRange(0, len(busy)-1).Draw(m.t, "container")])
		m.check()
	}
}

// check verifies that each running container owns the addresses that Docker shows for it.
func (m *model) check() {
	for _, c := range m.containers {
		if !c.running || len(c.steps) > 0 {
			continue
		}
		for _, e := range c.endpoints {
			if owner := m.driver.owners[e.Addr]; owner != c.name || Awaits(m.driver.lists[c.name], e.Addr) {
				m.t.Fatalf("%s runs with %v, which belongs to %q: %v", c.name, e.Addr, owner, m.driver.lists[c.name])
			}
		}
	}
}

// In any order of calls, no call fails unless a restart of the router has interrupted an operation, addresses are
// unique, a named container gets its addresses back, and nothing remains once the containers are removed.
func TestCallOrders(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &model{t: t, driver: newDriver(), named: rapid.Bool().Draw(t, "named")}
		for range 3 {
			m.toggle(m.add(), networks[0])
		}

		stable := m.chance("few restarts", 2)
		for range rapid.SampledFrom([]int{30, 100, 400, 400}).Draw(t, "steps") {
			switch {
			case stable || !m.chance("event", 30):
				m.act(m.containers[rapid.IntRange(0, len(m.containers)-1).Draw(t, "container")])
			case m.chance("Docker", 3):
				m.restartDocker()
			case m.chance("router", 2):
				m.restartRouter()
			default:
				m.finish()
				m.driver.wait()
			}
			m.check()
		}

		m.finish()
		for _, c := range m.containers {
			m.exit(c)
			m.finish()
			m.remove(c)
			m.inspect(c)
		}
		if m.restarted {
			m.driver.wait()
		}
		if len(m.driver.owners) > 0 || len(m.driver.leases.all) > 0 {
			t.Fatalf("left over: the addresses %v, and %d leases", m.driver.owners, len(m.driver.leases.all))
		}
	})
}
