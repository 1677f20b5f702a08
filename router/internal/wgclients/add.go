package wgclients

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"weft/api"
	"weft/internal/prefixes"
	"weft/internal/routerclient"
)

// maxClients limits the clients of one host. The device's peers are read every second.
const maxClients = 256

// mtu is the MTU of a client's tunnel, which also bounds the TCP segments sent to it. It is low, because laptops and
// phones move between networks.
const mtu = 1280

// keepalive keeps the mapping of a client's NAT open, so that containers can reach the client.
const keepalive = 25

// Add creates a client, and returns once it can connect. A failed call leaves nothing behind.
func (r *Registry) Add(ctx context.Context, req routerclient.ClientRequest) (routerclient.ClientConfig, error) {
	g := r.o.Gateway()
	s, err := g.parse(req)
	if err != nil {
		return routerclient.ClientConfig{}, err
	}
	unlock, err := r.ops.Lock(ctx, s.name)
	if err != nil {
		return routerclient.ClientConfig{}, err
	}
	defer unlock()
	c := Client{Name: s.name, PublicKey: s.key}
	if at, err := netip.ParseAddrPort(s.endpoint); err == nil && slices.Contains(r.o.Endpoints(), at) {
		c.Dials = at
	}
	if err := conflict(*r.all.Load(), c); err != nil {
		return routerclient.ClientConfig{}, err
	}
	if err := r.o.Addresses.Release(ctx, c.Name); err != nil { // a crash may have left some in other subnets
		return routerclient.ClientConfig{}, err
	}
	r.countAddition(1)
	out, err := r.reserve(ctx, g, s)
	if err == nil {
		err = r.checkNetworks(ctx, g, s)
	}
	if err == nil {
		rand.Read(c.PresharedKey[:]) // never fails (crypto/rand, Go 1.24)
		c.Created = time.Now().UTC()
		if s.lifetime > 0 {
			c.Expires = c.Created.Add(s.lifetime)
		}
		err = r.store(c)
	}
	r.countAddition(-1)
	if err != nil {
		return routerclient.ClientConfig{}, errors.Join(err, r.release(context.WithoutCancel(ctx), c.Name))
	}
	r.o.Log.Info("client added", "name", c.Name, "addrs", out.Addresses, "key", c.PublicKey.String())
	out.PresharedKey, out.Expires = c.PresharedKey.String(), c.Expires
	out.Warnings = append(s.warnings, r.o.Pass(ctx)...)
	if refusal := r.o.Refusal(); refusal.Stale {
		_, err := r.removeLocked(context.WithoutCancel(ctx), c.Name)
		return routerclient.ClientConfig{}, errors.Join(refusal.Undone("client "+c.Name+" was not added"), err)
	}
	return out, nil
}

func (r *Registry) countAddition(n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.adding += n
}

// reserve obtains the addresses of a new client.
func (r *Registry) reserve(ctx context.Context, g Gateway, s spec) (routerclient.ClientConfig, error) {
	out := routerclient.ClientConfig{
		Name:       s.name,
		Networks:   networkNames(g.Networks, s.subnets),
		MTU:        mtu,
		GatewayKey: g.Key.String(),
		AllowedIPs: slices.Concat(s.subnets, s.routes),
		Endpoint:   s.endpoint,
		Keepalive:  keepalive,
	}
	for _, subnet := range s.subnets {
		addr, err := r.o.Addresses.Reserve(ctx, s.name, subnet)
		if err != nil {
			return out, err
		}
		out.Addresses = append(out.Addresses, addr)
	}
	if !g.ServesDNS {
		return out, nil
	}
	out.Domain = g.searchDomain()
	out.DNS = dnsAddress(r.o.Reserved())
	if !out.DNS.IsValid() {
		server, err := r.o.Addresses.Reserve(ctx, dnsReservation, g.DefaultSubnet)
		if err != nil {
			return out, fmt.Errorf("reserve the clients' DNS address: %w", err)
		}
		out.DNS = server.Addr()
	}
	if !prefixes.AnyContains(s.subnets, out.DNS) {
		out.AllowedIPs = append(out.AllowedIPs, netip.PrefixFrom(out.DNS, 32))
	}
	return out, nil
}

// checkNetworks returns an error if a network has left its subnet while the client waited for addresses. The
// reconciliation records the networks of those addresses, so any later change disconnects them.
func (r *Registry) checkNetworks(ctx context.Context, g Gateway, s spec) error {
	r.o.Pass(ctx) // Add reports the warnings of the next one
	now := r.o.Subnets().ByName
	for _, subnet := range s.subnets {
		if now.HasLost(g.Networks, subnet) {
			return &api.Error{
				Msg: fmt.Sprintf("the network %s gave up %v while the client was being added",
					g.Networks.Name(subnet), subnet),
				Tip:  "add the client again",
				Code: 409,
			}
		}
	}
	return nil
}

// store persists a new client, unless a concurrent addition conflicts with it.
func (r *Registry) store(c Client) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := maps.Clone(*r.all.Load())
	if err := conflict(all, c); err != nil {
		return err
	}
	b, err := json.Marshal(c)
	if err != nil {
		return err
	}
	if err := r.o.File.Apply(bucket, map[string][]byte{c.Name: b}, nil); err != nil {
		return fmt.Errorf("store client %s: %w", c.Name, err)
	}
	all[c.Name] = c
	r.all.Store(&all)
	return nil
}

// conflict returns an error if c cannot be added to all.
func conflict(all map[string]Client, c Client) error {
	refuse := func(tip, format string, args ...any) error {
		return &api.Error{Msg: fmt.Sprintf(format, args...), Tip: tip, Code: 409}
	}
	if _, exists := all[c.Name]; exists {
		return refuse("choose another name, or replace it after `weft client rm "+c.Name+"`",
			"this host already has a client named %s", c.Name)
	}
	for _, other := range all {
		if other.PublicKey == c.PublicKey {
			return refuse(newKeyTip, "client %s already has this public key", other.Name)
		}
	}
	if len(all) >= maxClients {
		return refuse("add it on another host, or remove one with `weft client rm`",
			"this host has %d clients, which is the limit", maxClients)
	}
	return nil
}
