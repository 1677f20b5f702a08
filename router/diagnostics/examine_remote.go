package diagnostics

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"weft/api/doctor"
	"weft/api/report"
	"weft/internal/nicknames"
	"weft/peer"
)

// MethodExamine is the RPC that requests another host's diagnostics. Its request and reply are an examineRequest
// and an examineReply, as JSON.
const MethodExamine = "doctor.examine"

type examineRequest struct {
	// AllChecks requests all checks; otherwise only the version and clock are returned.
	AllChecks bool   `json:"Whole"`
	Container string `json:"Container,omitempty"` // a container on that host to examine as well
}

type examineReply struct {
	Version string          `json:"Version"`
	Now     time.Time       `json:"Now"`
	Results []doctor.Result `json:"Results,omitempty"`
}

// queryPeers fetches the version and clock of the reachable hosts.
func (s *Service) queryPeers(ctx context.Context, rep report.Report) []doctor.Other {
	var asked []report.Peer
	for _, p := range rep.Router.Peers {
		if p.Established && len(asked) < maxPeers {
			asked = append(asked, p)
		}
	}

	out := make([]doctor.Other, len(asked))
	var wg sync.WaitGroup
	for i, p := range asked {
		wg.Go(func() { out[i], _ = s.queryPeer(ctx, p.ID, p.Nickname, examineRequest{}) })
	}
	wg.Wait()
	return out
}

// queryPeer calls MethodExamine on another host. It returns that host's version and clock, or why the call failed, and
// the results of its checks if req asks for them.
func (s *Service) queryPeer(
	ctx context.Context, id, nickname string, req examineRequest,
) (doctor.Other, []doctor.Result) {
	// The results of a peer with the same nickname must not appear under this host.
	if nickname == s.opts.Nickname {
		nickname = nicknames.Label(id, nickname)
	}
	other := doctor.Other{Host: nickname}

	to, err := peer.ParseID(id)
	body, encodeErr := json.Marshal(req)
	if err := errors.Join(err, encodeErr); err != nil {
		other.Error = err.Error()
		return other, nil
	}

	timeout := s.peerTimeout(to)
	if req.AllChecks {
		timeout += examineTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	began := time.Now()
	reply, err := s.opts.Mesh.Call(ctx, to, MethodExamine, body)
	oneWay := time.Since(began) / 2
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("no reply within %v", timeout.Round(time.Second))
	}

	var answer examineReply
	if err == nil {
		err = json.Unmarshal(reply, &answer)
	}
	if err != nil {
		other.Error = err.Error()
		return other, nil
	}

	// The host is assumed to have read its clock halfway through the call. Its reply is untrusted, so the size is
	// limited, and the results are attributed to that host whatever they say.
	other.Version, other.Ahead = truncate(answer.Version), answer.Now.Sub(began.Add(oneWay))
	results := answer.Results[:min(len(answer.Results), maxResults)]
	for i, result := range results {
		results[i] = doctor.Result{
			Host:  nickname,
			Check: truncate(result.Check),
			OK:    result.OK,
			Text:  truncate(result.Text),
			Try:   truncate(result.Try),
			Note:  result.Note,
		}
	}
	return other, results
}

// truncate limits the length of text from another host.
func truncate(s string) string {
	if len(s) > maxTextBytes {
		return strings.ToValidUTF8(s[:maxTextBytes], "") + "…"
	}
	return s
}

// HandleExamine answers MethodExamine.
func (s *Service) HandleExamine(ctx context.Context, from peer.ID, body []byte) ([]byte, error) {
	var req examineRequest
	if err := json.Unmarshal(body, &req); err != nil {
		return nil, fmt.Errorf("parse request: %w", err)
	}

	reply := examineReply{Version: s.opts.Version, Now: time.Now()}
	if req.AllChecks {
		// Full examinations are expensive, so they run one at a time.
		s.examineMu.Lock()
		defer s.examineMu.Unlock()
		// The caller may have given up while this request waited for the lock.
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		// Examine this host, the path back to the caller, and the container that the caller has named.
		reply.Results = s.examineHost(s.gatherFacts(ctx))
		st := s.opts.Mesh.State()
		if h, ok := st.Host(from); ok {
			reply.Results = append(reply.Results, s.examinePath(ctx, from.String(), h.Record.Nickname))
		}
		if req.Container != "" {
			if c, found := s.diagnoseContainer(ctx, req.Container); found {
				reply.Results = append(reply.Results, s.namesakeBridges(ctx, req.Container, &c)...)
				reply.Results = append(reply.Results, s.examineContainer(ctx, c, reply.Results)...)
			}
		}
	}
	return json.Marshal(reply)
}
