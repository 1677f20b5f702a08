package portmap

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"time"

	"weft/internal/atomicfile"
)

// record is the content of Options.File: a lease, described so that a later process can renew or release it.
type record struct {
	Place    Place          `json:"At"`
	Port     int            `json:"Port"` // of this host
	External netip.AddrPort `json:"Outside"`
	Speaker  int            `json:"Speaker"` // index into Mapper.protocols
	Until    time.Time      `json:"Until"`
}

// saveRecord records the held lease, or removes the file if there is none. m.requestMu must be held.
func (m *Mapper) saveRecord() {
	if m.opts.File == "" {
		return
	}

	var err error
	if l := m.heldLease; l.external.IsValid() {
		// These types always encode.
		b, _ := json.Marshal(record{l.place, m.opts.Port, l.external, l.protocolIndex, l.expiresAt})
		err = atomicfile.Write(m.opts.File, ".new", b)
	} else {
		err = os.Remove(m.opts.File)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.opts.Log.Warn("cannot record the port mapping, so it may outlive a change of settings", "err", err)
	}
}

// loadRecord returns the lease of an earlier Mapper, or the zero record. It reports and removes a corrupt file.
func (m *Mapper) loadRecord() (r record) {
	b, err := os.ReadFile(m.opts.File)
	if errors.Is(err, fs.ErrNotExist) {
		return record{}
	}
	if err == nil {
		err = json.Unmarshal(b, &r)
	}

	knownProtocol := r.Speaker >= 0 && r.Speaker < len(m.protocols)
	if err == nil && knownProtocol && r.External.IsValid() {
		return r
	}

	m.opts.Log.Warn("cannot read the earlier port mapping, which will run out",
		"file", m.opts.File, "err", cmp.Or(err, errors.New("it describes no lease")))
	// Without the removal, the warning would repeat.
	_ = os.Remove(m.opts.File)
	return record{}
}

// findEarlierLease returns the recorded lease at this place's gateway that is no longer held: that of an earlier
// Mapper, of a former address of this host, or one that has run out. m.requestMu must be held.
func (m *Mapper) findEarlierLease(at Place) (r record, ok bool) {
	// While this Mapper holds a lease, the file describes that lease.
	if m.heldLease.external.IsValid() && m.heldLease.place == at {
		return record{}, false
	}
	r = m.loadRecord()
	return r, r.External.IsValid() && r.Place.Gateway == at.Gateway
}

// releaseEarlier closes the ports of an earlier lease, unless they may be another host's by now.
func (m *Mapper) releaseEarlier(r record, at Place) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()

	// The mapping is deleted by the protocol that has created it.
	gateway, _, err := m.protocols[r.Speaker](ctx, at, r.Port)
	if err != nil {
		m.opts.Log.Warn("cannot release the earlier port mapping, which will run out unless it is permanent",
			"endpoint", r.External, "until", r.Until, "err", err)
		return
	}

	// A gateway at the same private address may be another network's, but then its public address differs.
	if !gateway.mappingIntact(ctx, r.External) {
		return
	}

	// After the lease has expired, the gateway may have given the port to another host, whose mapping must stay.
	host, permanent := gateway.mappingTarget(ctx, r.External.Port())
	reassigned := host.IsValid() && host != r.Place.Host
	expired := !permanent && !time.Now().Before(r.Until)
	if reassigned || expired {
		return
	}

	if m.closePort(gateway, r.External.Port(), transports...) {
		m.opts.Log.Info("released the earlier port mapping", "endpoint", r.External)
	} else {
		m.opts.Log.Warn("the gateway keeps the earlier port mapping; if it is permanent, delete it on the gateway",
			"endpoint", r.External, "target", r.Place.Host)
	}
}
