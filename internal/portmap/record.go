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
	At      Place
	Port    int // of this host
	Outside netip.AddrPort
	Speaker int // index into Mapper.speakers
	Until   time.Time
}

// save records the held lease, or removes the file if there is none. m.requestMu must be held.
func (m *Mapper) save() {
	if m.o.File == "" {
		return
	}

	var err error
	if l := m.held; l.outside.IsValid() {
		b, _ := json.Marshal(record{l.at, m.o.Port, l.outside, l.speaker, l.until}) // these types always encode
		err = atomicfile.Write(m.o.File, ".new", b)
	} else {
		err = os.Remove(m.o.File)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.o.Log.Warn("cannot record the port mapping, so it may outlive a change of settings", "err", err)
	}
}

// load returns the lease of an earlier Mapper, or the zero record. It reports and removes a corrupt file.
func (m *Mapper) load() (r record) {
	b, err := os.ReadFile(m.o.File)
	if errors.Is(err, fs.ErrNotExist) {
		return record{}
	}
	if err == nil {
		err = json.Unmarshal(b, &r)
	}

	knownProtocol := r.Speaker >= 0 && r.Speaker < len(m.speakers)
	if err == nil && knownProtocol && r.Outside.IsValid() {
		return r
	}

	m.o.Log.Warn("cannot read the earlier port mapping, which will run out",
		"file", m.o.File, "err", cmp.Or(err, errors.New("it describes no lease")))
	// Without the removal, the warning would repeat.
	_ = os.Remove(m.o.File)
	return record{}
}

// earlier returns the recorded lease at this place's gateway that is no longer held: that of an earlier Mapper, of
// a former address of this host, or one that has run out. m.requestMu must be held.
func (m *Mapper) earlier(at Place) (r record, ok bool) {
	// While this Mapper holds a lease, the file describes that lease.
	if m.held.outside.IsValid() && m.held.at == at {
		return record{}, false
	}
	r = m.load()
	return r, r.Outside.IsValid() && r.At.Gateway == at.Gateway
}

// release closes the ports of an earlier lease, unless they may be another host's by now.
func (m *Mapper) release(r record, at Place) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
	defer cancel()

	gateway, _, err := m.speakers[r.Speaker](ctx, at, r.Port)
	if err != nil {
		m.o.Log.Warn("cannot release the earlier port mapping, which will run out unless it is permanent",
			"endpoint", r.Outside, "until", r.Until, "err", err)
		return
	}

	// A gateway at the same private address may be another network's, but then its public address differs.
	if !gateway.intact(ctx, r.Outside) {
		return
	}

	host, permanent := gateway.target(ctx, r.Outside.Port())
	reassigned := host.IsValid() && host != r.At.Host
	expired := !permanent && !time.Now().Before(r.Until)
	if reassigned || expired {
		return
	}

	if m.unmap(gateway, r.Outside.Port(), transports...) {
		m.o.Log.Info("released the earlier port mapping", "endpoint", r.Outside)
	} else {
		m.o.Log.Warn("the gateway keeps the earlier port mapping; if it is permanent, delete it on the gateway",
			"endpoint", r.Outside, "target", r.At.Host)
	}
}
