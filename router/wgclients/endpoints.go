package wgclients

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api/report"
	"weft/internal/shell"
)

// rememberInterval is the least time between two writes of the clients' endpoints, which change as often as they roam.
const rememberInterval = 10 * time.Second

// RememberEndpoints stores where the connected clients are. After the tunnel device is recreated, an idle client keeps
// using its old session for up to three minutes, so the gateway must begin the handshake.
func (r *Registry) RememberEndpoints() {
	if _, err := r.storeEndpoints(time.Now()); err != nil {
		r.opts.Log.Warn("cannot store the endpoints of WireGuard clients", "err", err)
	}
}

// storeEndpoints sets Client.Seen to the endpoint of each connected client, and clears it for those that have left. It
// reports whether it has written to the state file.
func (r *Registry) storeEndpoints(now time.Time) (wrote bool, err error) {
	changed := map[string]Client{}
	for name, c := range *r.clients.Load() {
		status := r.opts.PeerStatus(c.PublicKey)
		was := c.Seen
		switch {
		case now.Sub(status.LastHandshake) < sessionLifetime:
			c.Seen = netip.AddrPortFrom(status.Endpoint.Addr().Unmap(), status.Endpoint.Port())
		case !status.PublicKey.IsZero() && now.Sub(r.startedAt) > sessionLifetime:
			// The device has the peer but no live session, so the client has left. Shortly after a start, it may just
			// not have reconnected yet.
			c.Seen = netip.AddrPort{}
		}
		if c.Seen != was {
			changed[name] = c
		}
	}
	if len(changed) == 0 {
		return false, nil
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	all := maps.Clone(*r.clients.Load())
	put := map[string][]byte{}
	for name, c := range changed {
		// The client may have been removed or replaced in the meantime. Its random preshared key identifies it.
		if all[name].PresharedKey != c.PresharedKey {
			continue
		}
		all[name] = c
		if put[name], err = json.Marshal(c); err != nil {
			return false, err
		}
	}

	if err := r.opts.File.Apply(bucket, put, nil); err != nil {
		return false, fmt.Errorf("store the endpoints of clients: %w", err)
	}
	r.clients.Store(&all)
	return true, nil
}

// Notices describes the clients that cannot connect, and those whose file names an endpoint that this host has lost.
func (r *Registry) Notices() []report.Notice {
	p := r.plan.Load()
	if p == nil || len(p.clients) == 0 {
		return nil
	}

	out, ownEndpoints := slices.Clone(p.Notices), r.opts.Endpoints()
	// MakePlan has left these hints empty, because they need the current names of the networks.
	for i, e := range p.suspendedByNotice {
		out[i].Hint = r.replaceHint(e)
	}

	for _, e := range p.clients {
		// Skip the clients that dial a name or a forwarded port, and suspended ones. A host without any endpoint is
		// between two DHCP leases.
		if !e.Dials.IsValid() || len(e.addrs) == 0 || len(ownEndpoints) == 0 || slices.Contains(ownEndpoints, e.Dials) {
			continue
		}
		out = append(out, report.Notice{
			Code: report.NoticeClientEndpointLost,
			Message: fmt.Sprintf("the configuration of client %s names the endpoint %v, which this host no longer has",
				e.Name, e.Dials),
			Hint: "edit its Endpoint line and ignore this notice, or " + r.replaceHint(e),
		})
	}
	return out
}

// replaceHint returns the hint that gives a client a new configuration, with no more access than it had. The
// networks of a client that has lost its addresses are unknown, so the operator must name them.
func (r *Registry) replaceHint(e plannedClient) string {
	networks := networkNames(r.opts.State.Subnets().ByName, e.addrs)
	for i, name := range networks {
		// The value of --network is a list in CSV syntax.
		if strings.ContainsAny(name, `,"`) {
			networks[i] = e.addrs[i].Masked().String()
		}
	}

	add := "weft client add " + e.Name + " --network " + shell.Quote(cmp.Or(strings.Join(networks, ","), "NETWORK"))
	if !e.Expires.IsZero() {
		add += fmt.Sprint(" --expires ", max(time.Until(e.Expires).Round(time.Minute), time.Minute))
	}
	return fmt.Sprintf("revoke its key and give it a new file: weft client rm %[1]s && %[2]s > %[1]s.conf", e.Name, add)
}
