// Package portmap asks the NAT gateway of a private network to forward a port of its public address to
// this host. It talks to no other device.
//
// It tries NAT-PMP, and UPnP-IGD if that yields no mapping. Most gateways that have PCP, the successor
// of NAT-PMP on the same port, also answer NAT-PMP.
//
// Mapper.Run owns all goroutines. The mutex mu guards the reported state, and requestMu serializes requests to the
// gateway.
package portmap

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"weft/internal/wait"
)

const (
	// leaseTime is how long a port stays open after this host has gone. A gateway may grant less. The lease is
	// renewed after half of the granted time.
	leaseTime = 20 * time.Minute
	// checkInterval is how often the gateway is checked for a restart or a new address. UPnP gateways do not
	// announce these, and a host firewall drops the announcements of NAT-PMP.
	checkInterval = time.Minute
	// minPause is the shortest interval between two renewals, or checks, that a gateway can cause.
	minPause = time.Second
	// After a failure, requests back off from retryFirst to retryMax. A gateway may be slow to boot, but most never
	// grant a mapping.
	retryFirst = time.Minute
	retryMax   = 2 * time.Hour
	// closeTimeout is the timeout for releasing a lease.
	closeTimeout = 2 * time.Second
	// releaseTimeout is the timeout for finding the gateway of an earlier lease again.
	releaseTimeout = 5 * time.Second
)

// Place is where this host is in a private network. Both addresses are IPv4, or invalid if there is no such network.
type Place struct {
	Host    netip.Addr `json:"Host"`
	Gateway netip.Addr `json:"Gateway"`
}

// Options configures a Mapper. Place, Changed and Log are required.
type Options struct {
	Port    int // for both TCP and UDP
	Place   func() Place
	Changed func() // called when Endpoint changes
	Log     *slog.Logger

	// File records the lease, so that the next Mapper can release it if Port or Disabled has changed. Empty: none.
	File string
	// Disabled means that no mapping is requested.
	Disabled bool
}

// Mapper keeps a port open. Create it with New.
type Mapper struct {
	opts        Options
	protocols   []connectFunc
	moved       chan struct{}
	removed     context.Context // canceled by Remove
	markRemoved context.CancelFunc

	requestMu sync.Mutex // guards the next two fields
	heldLease lease
	refusedAt Place // where the last attempt failed, to log that once

	mu             sync.Mutex
	publicEndpoint netip.AddrPort
}

// New returns a Mapper that has not contacted a gateway yet.
func New(o Options) *Mapper {
	m := &Mapper{opts: o, protocols: []connectFunc{connectNATPMP, connectUPnP}, moved: make(chan struct{}, 1)}
	m.removed, m.markRemoved = context.WithCancel(context.Background())
	return m
}

// Endpoint returns this host's public endpoint, which is invalid if there is no mapping.
func (m *Mapper) Endpoint() netip.AddrPort {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.publicEndpoint
}

// Moved signals that this host may have moved to another network. It does not block.
func (m *Mapper) Moved() { wait.Signal(m.moved) }

// Run requests the mapping, and renews it until ctx is done or Remove is called. It does not release the lease, so a
// later Mapper can renew it.
func (m *Mapper) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.removed, cancel)()

	retry := wait.Backoff{First: retryFirst, Max: retryMax}
	// A DHCP client sets the default route shortly after the address, whereas only the address causes a call of Moved.
	awaitGateway := wait.Backoff{First: minPause, Max: retryMax}
	for ctx.Err() == nil {
		// Try again after half of the lease's remaining time, even if this renewal has failed. Without any lease, back
		// off instead.
		held, renewed := m.renewLease(ctx)
		delay := time.Until(held.expiresAt) / 2
		switch {
		case renewed:
			retry.Reset()
		case !held.place.Gateway.IsValid():
			delay = awaitGateway.Next()
		case !held.external.IsValid():
			delay = retry.Next()
		}

		if moved := m.waitForRenewal(ctx, held, max(delay, minPause)); moved {
			retry.Reset()
			awaitGateway.Reset()
		}
	}
	return nil
}

// waitForRenewal returns after d, or earlier if this host has moved to another network or the gateway has lost the
// lease.
func (m *Mapper) waitForRenewal(ctx context.Context, held lease, d time.Duration) (moved bool) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()

	// With a lease, the gateway is checked periodically and after each of its announcements. Without one, neither
	// channel ever fires.
	var checks <-chan time.Time
	announced := make(chan struct{})
	if held.external.IsValid() {
		checks = time.Tick(checkInterval)
		watching.Go(func() { m.forwardAnnouncements(ctx, held.gateway, announced) })
	}

	for {
		select {
		case <-ctx.Done():
			return false
		case <-m.moved:
			return true
		case <-checks:
		case <-announced:
		}

		m.requestMu.Lock()
		intact := held.gateway.mappingIntact(ctx, held.external)
		m.requestMu.Unlock()
		if !intact {
			return false
		}
	}
}

// forwardAnnouncements signals the gateway's announcements until ctx is done. It delays each by minPause, which limits
// the checks that forged ones can cause.
func (m *Mapper) forwardAnnouncements(ctx context.Context, gateway gatewayClient, announced chan<- struct{}) {
	err := gateway.watchAnnouncements(ctx, func() {
		_ = wait.Sleep(ctx, minPause)
		select {
		case announced <- struct{}{}:
		case <-ctx.Done():
		}
	})
	if err != nil && ctx.Err() == nil {
		m.opts.Log.Debug("listen for the NAT gateway's announcements", "err", err)
	}
}

// renewLease asks the NAT gateway to forward a public port to this host, or to keep doing so. The gateway grants that
// for a limited time, as a lease. A lease is valid for one place: this host's private address and its gateway.
//
// Up to three leases are involved:
//   - m.heldLease is the one in use, from an earlier call.
//   - recorded is one that only the file remembers, as after a restart.
//   - granted is the gateway's answer to this call.
//
// renewLease returns the lease that is now in use, and whether it was just granted. Without a lease, the result has
// only its place.
func (m *Mapper) renewLease(ctx context.Context) (lease, bool) {
	m.requestMu.Lock()
	defer m.requestMu.Unlock()

	// Remove cancels this context when it gives the mapping up for good.
	if m.removed.Err() != nil {
		return lease{}, false
	}

	// Release a recorded lease that no longer fits the settings or the place. If it still fits, ask for its external
	// port again, which other hosts know already. Without any lease, ask for the same port as on this host.
	place := m.opts.Place()
	wantedPort := uint16(m.opts.Port)
	recorded, hasRecord := m.findEarlierLease(place)
	recordIsOutdated := hasRecord && (m.opts.Disabled || recorded.Port != m.opts.Port || recorded.Place != place)
	if recordIsOutdated {
		m.releaseEarlier(recorded, place)
	} else if hasRecord {
		wantedPort = recorded.External.Port()
	}

	// Request the lease. granted stays zero if the gateway refuses, or if there is no need to ask, as with a public
	// address.
	var granted lease
	if !m.opts.Disabled && place.Host.IsPrivate() && place.Gateway.IsValid() {
		// A renewal asks for the external port of the held lease.
		if m.heldLease.place == place {
			wantedPort = cmp.Or(m.heldLease.external.Port(), wantedPort)
		}
		granted = m.requestOrLog(ctx, place, wantedPort)
	}

	isGranted := granted.external.IsValid()
	// If the renewal has failed, the held lease stays in use until it expires.
	if !isGranted && m.heldLease.place == place && time.Now().Before(m.heldLease.expiresAt) {
		return m.heldLease, false
	}

	// Otherwise the answer, even if it is no lease, replaces the held lease.
	m.heldLease = granted
	// saveRecord writes the held lease to the file, or deletes the file if there is none. So it is skipped after a mere
	// failure to renew: the gateway may still have the mapping, and the file is needed to release it later.
	if isGranted || recordIsOutdated {
		m.saveRecord()
	}

	// Publish the endpoint. It has a lock of its own, because requestMu is held while waiting for the gateway.
	m.mu.Lock()
	changed := m.publicEndpoint != granted.external
	m.publicEndpoint = granted.external
	m.mu.Unlock()

	if changed {
		m.opts.Log.Info("the port mapping on the NAT gateway has changed",
			"gateway", place.Gateway, "endpoint", granted.external)
		m.opts.Changed()
	}
	granted.place = place // requestLease sets it only in a lease that was granted
	return granted, isGranted
}

// requestOrLog returns the lease that the gateway grants, or the zero lease. Most gateways never grant one, so a
// refusal is logged only once for each network. m.requestMu must be held.
func (m *Mapper) requestOrLog(ctx context.Context, place Place, wantedPort uint16) lease {
	granted, err := m.requestLease(ctx, place, wantedPort)
	if err == nil {
		m.refusedAt = Place{}
	} else if m.refusedAt != place && ctx.Err() == nil {
		m.refusedAt = place
		m.opts.Log.Info("the gateway grants no port mapping; if hosts outside this network must reach this one, "+
			"forward the port manually",
			"gateway", place.Gateway, "port", m.opts.Port, "err", err)
	}
	return granted
}

// Remove stops Run and releases the lease, or that of an earlier Mapper. It does not need Run.
func (m *Mapper) Remove() {
	m.markRemoved()
	m.requestMu.Lock()
	defer m.requestMu.Unlock()

	// A lease can be released only from its own network. Elsewhere, it is just forgotten.
	place := m.opts.Place()
	if earlier, ok := m.findEarlierLease(place); ok {
		m.releaseEarlier(earlier, place)
	}
	if m.heldLease.external.IsValid() && m.heldLease.place == place {
		m.closePort(m.heldLease.gateway, m.heldLease.external.Port(), transports...)
	}

	m.heldLease = lease{}
	m.saveRecord()
}
