package mesh

import (
	"context"
	"fmt"
	"net/netip"

	"weft/peer"
)

// VerifyEndpoint returns nil if the running router of a host proves its identity at an endpoint, over TCP. Nothing
// changes on either host. If Options.Discovery is off, only targets are dialled.
func (m *Mesh) VerifyEndpoint(ctx context.Context, id peer.ID, at netip.AddrPort) error {
	h, known := m.State().Host(id)
	m.mu.Lock()
	dials := known && m.dialler.mayDialLocked(id)
	m.mu.Unlock()
	if !dials {
		return fmt.Errorf("verify %v: this host does not dial %v", at, id)
	}

	ctx, cancel := m.WithTimeout(ctx, probeTimeout, id)
	defer cancel()
	nonce, err := m.sessions.probeInstance(ctx, at, h.Record)
	if err == nil && nonce != h.Record.BootNonce {
		return fmt.Errorf("verify %v: another instance of %v answers there", at, id)
	}
	return err
}
