package mesh

import (
	"slices"

	"weft/internal/event"
	"weft/mesh/oplog"
	"weft/mesh/wire"
)

// Change returns an event about the record's host, which other hosts may see too.
func (r Record) Change(code string) event.Change {
	change := event.Change{Code: code, Name: r.Nickname, Subject: "host " + r.ID().String()}
	switch code {
	case event.HostReturn: // every new router sees the hosts come alive
		change.After = []string{event.HostFail, event.HostStop}
	case event.HostJoin, event.HostLeave: // a host that was off sees these late, perhaps after other changes
		change.Subject += " " + code
	}
	return change
}

// logRelease logs that the host of a record now runs another version of weft, if so.
func (m *members) logRelease(previous Record, now string) {
	before := previous.Release()
	if before == now || before == "" || now == "" {
		return
	}

	change := previous.Change(event.HostVersion)
	change.Subject += " runs " + now
	change.Detail = now + " (was: " + before + ")"
	change.Info(m.log, "host runs another version of weft",
		"peer", previous.ID(), "nickname", previous.Nickname, "version", now, "was", before)
}

// logOwnRelease calls logRelease for the record that the last router has left among the stored entries.
func (m *members) logOwnRelease(stored []oplog.Entry) {
	for _, e := range slices.Backward(stored) {
		if e.Author == m.id && e.Kind == oplog.KindHost {
			if previous, err := ParseRecord(e.Payload); err == nil {
				m.logRelease(previous, Record{Ext: []wire.TLV{releaseExtension(m.opts.Release)}}.Release())
			}
			return
		}
	}
}
