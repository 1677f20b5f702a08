package plan

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"weft/internal/prefixes"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
	"weft/peer/wireguard"
	"weft/router/tunnel"
)

// keyed returns a host whose record advertises a key, with or without a proof.
func keyed(id, key byte, proven bool) mesh.Host {
	h := mesh.Host{ID: peer.ID{id}, Record: mesh.Record{WireGuard: peer.Key{key}}}
	if proven {
		h.Record.Ext = []wire.TLV{{Type: 4, Value: make([]byte, 64)}}
	}
	return h
}

// Whatever the records contain, the device gets each key once and never this host's own key, and
// the next plan is the same.
func TestPlanHasEachKeyOnce(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var hosts []mesh.Host
		for i := range byte(20) {
			h := keyed(i+2, byte(rng.IntN(8)), rng.IntN(3) == 0)
			// Each host has a device of its own.
			h.Record.Ext = append(h.Record.Ext, wire.TLV{Type: 3, Value: []byte{0, 0, 0, 0, 0, 0, 0, i + 1}})
			hosts = append(hosts, h)
		}

		tunnels := tunnel.New(tunnel.Options{})
		planShuffled := func() Plan {
			rng.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
			return planOf(1, func(in *Inputs) {
				in.Hosts = append(in.Hosts, hosts...)
				in.HasKey = tunnels.HasKey
			})
		}

		first := planShuffled()
		keys := map[peer.Key]bool{{1}: true}
		for _, p := range first.Peers {
			if keys[p.Config.PublicKey] {
				t.Errorf("seed %d: %v has a key that another has: %v", seed, p.ID, p.Config)
			}
			keys[p.Config.PublicKey] = true
		}

		zero := slices.IndexFunc(hosts, func(h mesh.Host) bool { return h.Record.WireGuard.IsZero() })
		if n := len(first.Peers) + len(first.KeyDisputes); zero < 0 && n != len(hosts) {
			t.Errorf("seed %d: %d of %d hosts have a tunnel or are named", seed, n, len(hosts))
		}

		tunnels.Plan(first.Peers, nil)
		if second := planShuffled(); !reflect.DeepEqual(first, second) {
			t.Errorf("seed %d: the plan changes by itself:\n%+v\n%+v", seed, first, second)
		}
	}
}

// A host of an earlier release keeps its key, even if the router has just started and knows only the device's state.
func TestUnprovenKeyStaysWithItsHolder(t *testing.T) {
	victim := keyed(3, 7, false)
	impostor := keyed(2, 7, false)
	control := func(id peer.ID) netip.Prefix {
		return prefixes.Host(peer.ControlAddr(secret.MeshID{9}.Control(), id))
	}

	owner := func(tunnels *tunnel.Manager, hosts ...mesh.Host) peer.ID {
		p := planOf(1, func(in *Inputs) {
			in.Hosts = append(in.Hosts, hosts...)
			in.HasKey = tunnels.HasKey
		})
		tunnels.Plan(p.Peers, nil)
		return p.Peers[0].ID
	}

	dev := &leftDevice{}
	start := func() *tunnel.Manager {
		tunnels := tunnel.New(tunnel.Options{
			MeshID: secret.MeshID{9},
			Store:  noStore{},
			Open:   func(context.Context) (tunnel.Device, error) { return dev, nil },
		})
		if _, err := tunnels.Open(t.Context()); err != nil {
			t.Fatal(err)
		}
		return tunnels
	}

	tunnels := start()
	owner(tunnels, victim)
	if got := owner(tunnels, impostor, victim); got != victim.ID {
		t.Errorf("the key of %v is %v's", victim.ID, got)
	}

	// After a restart, only the device knows which host had the key.
	dev.peers = []wireguard.PeerStatus{{
		PublicKey:  peer.Key{7},
		AllowedIPs: []netip.Prefix{pfx("10.32.0.0/13"), control(victim.ID)},
	}}
	if got := owner(start(), impostor, victim); got != victim.ID {
		t.Errorf("after a restart the key of %v is %v's", victim.ID, got)
	}

	if got := owner(start(), impostor); got != impostor.ID {
		t.Errorf("a key that nobody else names is %v's", got)
	}
}

// leftDevice is the tunnel device that an earlier router has left. It can only be read.
type leftDevice struct {
	tunnel.Device
	peers []wireguard.PeerStatus
}

func (d *leftDevice) Status() ([]wireguard.PeerStatus, error) { return d.peers, nil }

type noStore struct{}

func (noStore) Load(string) (map[string][]byte, error)          { return nil, nil }
func (noStore) Apply(string, map[string][]byte, []string) error { return nil }
