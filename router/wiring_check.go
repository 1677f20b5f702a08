package router

import (
	"errors"

	"weft/dns"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/addrspace"
	"weft/router/payload"
)

// checkEntry validates an oplog entry from another host, so that invalid ones can be reported; they are ignored
// when oplogs are folded. Unknown kinds and versions are accepted, because newer releases may define them.
func (w *wiring) checkEntry(author peer.ID, kind oplog.Kind, body []byte) error {
	var err error
	switch kind {
	case oplog.KindIPAM:
		_, err = payload.ParseFact(author, oplog.Entry{Author: author, Payload: body}, w.member.Secret.MeshID())
	case oplog.KindName:
		var op payload.Op
		var key payload.NameKey
		// Only names that are being added are validated, and marks are not DNS names.
		if op, key, err = payload.ParseName(body); err == nil && op == payload.Set && !key.IsMark() {
			_, err = dns.ParsePattern(key.Name, w.opts.Domain)
		}
	case oplog.KindClaim:
		_, claimed, parseErr := payload.ParseClaim(body)
		if err = parseErr; err == nil {
			err = addrspace.CheckAddress(claimed)
		}
	default:
		err = w.entryKinds.Check(kind, body)
	}

	if errors.Is(err, payload.ErrNewer) {
		return nil
	}
	return err
}
