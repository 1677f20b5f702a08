package meshquery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"weft/api/report"
	"weft/mesh"
	"weft/peer"
)

const (
	// answerTimeout is how long a host may take, in addition to the time that the call spends on the network.
	answerTimeout = time.Second
	// callTrips is the number of round trips in a call: one to connect, and one for the request.
	callTrips = 2
	// maxRTT limits how far a slow or malicious host can extend the wait.
	maxRTT = 2 * time.Second
	// maxClockError is the difference from which another host's clock counts as wrong. A smaller one may be the time
	// that its answer has taken.
	maxClockError = 2 * time.Second

	// unknownCall begins the error of a release that lacks the RPC or the topic.
	unknownCall = "unknown call"
)

// Answer holds one host's rows.
type Answer[Row any] struct {
	HostID peer.ID // the host that the session has authenticated
	Host   string  // its nickname, with its ID if that is ambiguous
	Self   bool
	At     time.Time // when it arrived
	Rows   []Row     // must not be modified
}

// OwnTime converts a past time in the answer to this host's clock. clock is the other host's time when it answered, or
// zero if the answer lacks that.
func (a Answer[Row]) OwnTime(t, clock time.Time) time.Time {
	now := a.At.Round(0) // by the wall clock
	if clockError := clock.Sub(now); !clock.IsZero() && clockError.Abs() >= maxClockError {
		t = t.Add(-clockError.Round(time.Second))
	}

	// A time in the future would stay the latest. One from before year 0 could not be encoded.
	return now.Add(-max(0, now.Sub(t)))
}

// Topic is a query that every host answers with rows, given arguments of type Args.
type Topic[Args, Row any] struct {
	service *Service
	name    string
	local   func(context.Context, Args) []Row
}

// Register adds a topic. It must be called before the router serves RPCs.
//
// local returns this host's rows, with the most important first, because a long answer loses its end. It must change
// nothing, return when its context ends, and distrust its arguments, which may come from another host.
func Register[Args, Row any](s *Service, name string, local func(context.Context, Args) []Row) *Topic[Args, Row] {
	s.topics[name] = func(ctx context.Context, encoded []byte) (any, error) {
		var args Args
		if err := json.Unmarshal(encoded, &args); err != nil {
			return nil, err
		}
		return local(ctx, args), nil
	}
	return &Topic[Args, Row]{service: s, name: name, local: local}
}

// Ask asks all hosts in parallel. The first answer is this host's, which is neither bounded nor cleaned, and the others
// follow by nickname. Each other host has an answer, a gap or, if its answer was truncated, both.
func (t *Topic[Args, Row]) Ask(ctx context.Context, args Args) ([]Answer[Row], report.Gaps) {
	return t.AskEach(ctx, func(peer.ID) Args { return args })
}

// AskEach is like Ask, with other arguments for each host, such as a cursor. It calls argsFor concurrently.
func (t *Topic[Args, Row]) AskEach(ctx context.Context, argsFor func(peer.ID) Args) ([]Answer[Row], report.Gaps) {
	own := make(chan Answer[Row], 1)
	go func() { own <- t.AskSelf(ctx, argsFor(t.service.state.Mesh().Self)) }()
	answers, gaps := t.askOthers(ctx, argsFor)
	return append([]Answer[Row]{<-own}, answers...), gaps
}

// AskSelf returns only this host's answer, for callers who may not see the others'.
func (t *Topic[Args, Row]) AskSelf(ctx context.Context, args Args) Answer[Row] {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	state := t.service.state.Mesh()
	self, _ := state.Host(state.Self)
	rows := t.local(ctx, args)
	return Answer[Row]{HostID: state.Self, Host: hostNamer(state)(self), Self: true, At: time.Now(), Rows: rows}
}

// Withheld returns the gaps of AskSelf.
func (t *Topic[Args, Row]) Withheld() (gaps report.Gaps) {
	members, nameOf := t.service.others()
	for _, h := range members {
		gaps = append(gaps, report.Gap{HostID: h.ID.String(), Host: nameOf(h), Reason: report.GapNeedsRoot})
	}
	return gaps
}

func (t *Topic[Args, Row]) askOthers(
	ctx context.Context, argsFor func(peer.ID) Args,
) (answers []Answer[Row], gaps report.Gaps) {
	members, nameOf := t.service.others()
	rows, reasons := make([][]Row, len(members)), make([]string, len(members))
	arrivals := make([]time.Time, len(members))
	var wg sync.WaitGroup
	for i, h := range members {
		wg.Go(func() {
			rows[i], reasons[i] = t.askHost(ctx, h, argsFor(h.ID))
			arrivals[i] = time.Now()
		})
	}
	wg.Wait()

	for i, h := range members {
		if reasons[i] == "" || reasons[i] == report.GapTruncated {
			answers = append(answers, Answer[Row]{HostID: h.ID, Host: nameOf(h), At: arrivals[i], Rows: rows[i]})
		}
		if reasons[i] != "" {
			gaps = append(gaps, report.Gap{HostID: h.ID.String(), Host: nameOf(h), Reason: reasons[i]})
		}
	}
	return answers, gaps
}

// askHost returns another host's rows, and the reason of a gap if they are missing or incomplete.
func (t *Topic[Args, Row]) askHost(ctx context.Context, h mesh.Host, args Args) (rows []Row, gapReason string) {
	transport := t.service.transport
	mayRun := h.Liveness == mesh.Alive || h.Liveness == mesh.Unseen
	if !mayRun || h.RouterDown || transport.IsUnresponsive(h.ID) {
		return nil, report.GapOff
	}

	encoded, err := json.Marshal(args)
	if err != nil {
		return nil, report.GapNoAnswer
	}
	body, _ := json.Marshal(request{Topic: t.name, Args: encoded}) // valid JSON always encodes

	// Sessions and gossip both measure the RTT, and either may not have done so yet.
	rtt := min(max(transport.RTT(h.ID), h.RTT), maxRTT)
	ctx, cancel := context.WithTimeout(ctx, answerTimeout+callTrips*rtt)
	defer cancel()
	body, err = transport.Call(ctx, h.ID, Method, body)
	if refusal, ok := errors.AsType[*mesh.CallError](err); ok && strings.HasPrefix(refusal.Text, unknownCall) {
		return nil, report.GapOlder
	}
	if err != nil {
		return nil, report.GapNoAnswer
	}

	truncated, err := decodeReply(body, &rows)
	switch {
	case err != nil:
		return nil, report.GapNoAnswer
	case truncated:
		return rows, report.GapTruncated
	}
	return rows, ""
}

// others returns the other members, sorted by nickname.
func (s *Service) others() (members []mesh.Host, nameOf func(mesh.Host) string) {
	members, _ = s.state.Members()
	byNickname := func(a, b mesh.Host) int { return cmp.Compare(a.Record.Nickname, b.Record.Nickname) }
	return slices.SortedStableFunc(slices.Values(members), byNickname), hostNamer(s.state.Mesh())
}

// hostNamer returns a function that names a host as `weft hosts` does, so that no host can pass for another.
func hostNamer(state *mesh.State) func(mesh.Host) string {
	argument := state.CLINamer()
	return func(h mesh.Host) string {
		if argument(h.ID) == h.Record.Nickname {
			return h.Record.Nickname
		}
		return h.Label()
	}
}
