package router

import (
	"encoding/binary"
	"testing"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/wire"
	"weft/peer"
	"weft/router/payload"
)

func TestWhoseHomesCount(t *testing.T) {
	self, other := peer.ID{2}, peer.ID{1}
	seed := ipam.Fact{By: ipam.HostID(self), Kind: ipam.FactGrant, Grant: ipam.Seed(pfx("10.32.0.0/12"), ipam.HostID(self))}
	ledger := func(facts ...ipam.Fact) *ipam.Ledger {
		return ipam.NewLedger(ipam.LedgerConfig{Self: seed.By, Creator: seed.By, Range: seed.Grant.Prefix}, facts)
	}
	kept, removed := ledger(seed), ledger(seed, ledger(seed).Force(ipam.HostID(other)))

	const ephemeralExtension = 17
	ephemeral := mesh.Record{Ext: []wire.TLV{{Type: ephemeralExtension, Value: binary.BigEndian.AppendUint32(nil, 60)}}}

	for name, tt := range map[string]struct {
		host         mesh.Host
		ledger       *ipam.Ledger
		reset, count bool
	}{
		"switched off":          {host: mesh.Host{Liveness: mesh.Stopped}, ledger: kept, count: true},
		"removed":               {host: mesh.Host{Liveness: mesh.Stopped}, ledger: removed, count: true},
		"reset":                 {host: mesh.Host{Liveness: mesh.Stopped}, ledger: kept, reset: true},
		"evicted":               {host: mesh.Host{Liveness: mesh.Evicted}, ledger: kept},
		"ephemeral and off":     {host: mesh.Host{Liveness: mesh.Stopped, Record: ephemeral}, ledger: kept, count: true},
		"ephemeral and removed": {host: mesh.Host{Liveness: mesh.Stopped, Record: ephemeral}, ledger: removed},
		"ephemeral and back":    {host: mesh.Host{Liveness: mesh.Alive, Record: ephemeral}, ledger: removed, count: true},
	} {
		tt.host.ID = other
		v := view{
			State:  &mesh.State{Self: self, Hosts: []mesh.Host{tt.host, {ID: self, Self: true}}},
			Ledger: tt.ledger,
			Folded: payload.Folded{Gone: map[peer.ID]bool{other: tt.reset}},
		}
		if got := v.claimants(); (len(got) > 0) != tt.count {
			t.Errorf("%s: the homes of %v count", name, got)
		}
	}
}
