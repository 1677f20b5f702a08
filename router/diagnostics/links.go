package diagnostics

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"weft/peer"
	"weft/router/webui"
)

// MethodLinks is the RPC that fetches another host's tunnels for the web UI. The request is empty, and the reply is
// a JSON list of webui.Link.
const MethodLinks = "page.links"

// maxLinks is the maximum number of hosts in a mesh.
const maxLinks = 4096

// LinksOf fetches the tunnels of another host, for the web UI.
func (s *Service) LinksOf(ctx context.Context, id string) ([]webui.Link, error) {
	to, err := peer.ParseID(id)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, s.peerTimeout(to))
	defer cancel()
	reply, err := s.opts.Mesh.Call(ctx, to, MethodLinks, nil)
	if err != nil {
		return nil, errors.New("it is not responding")
	}

	var links []webui.Link
	if err := json.Unmarshal(reply, &links); err != nil {
		return nil, fmt.Errorf("parse its reply: %w", err)
	}
	return links[:min(len(links), maxLinks)], nil
}

// HandleLinks answers MethodLinks.
func (s *Service) HandleLinks(context.Context, peer.ID, []byte) ([]byte, error) {
	s.linksMu.Lock()
	defer s.linksMu.Unlock()
	return json.Marshal(webui.LinksOf(s.opts.Report()))
}
