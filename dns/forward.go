package dns

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	miekg "github.com/miekg/dns"
)

const (
	maxInFlight = 512         // concurrent upstream queries
	maxTries    = 6           // attempts per query
	retryDelay  = time.Second // longest wait before the next server is tried too
)

var (
	errNoUpstream = errors.New("no upstream DNS server")
	errBusy       = errors.New("too many concurrent upstream DNS queries")
	errSilent     = errors.New("no upstream DNS server answered in time")
)

// forwarder queries upstream servers. It keeps waiting for a slow server while it tries the next, and the
// first usable reply wins.
type forwarder struct {
	timeout  time.Duration
	servers  func() []netip.AddrPort
	exchange func(context.Context, netip.AddrPort, *miekg.Msg) (*miekg.Msg, error) // asks one server
	dial     dialer                                                                // of exchange, for loop probes
	slots    chan struct{}
	first    atomic.Uint32 // index of the server that answered last, which is tried first
}

func newForwarder(timeout time.Duration, servers func() []netip.AddrPort) *forwarder {
	return &forwarder{
		// Finish slightly before the client's deadline.
		timeout:  timeout - timeout/20,
		servers:  servers,
		exchange: fromHost.exchange,
		dial:     fromHost,
		slots:    make(chan struct{}, maxInFlight),
	}
}

type outcome struct {
	server uint32
	m      *miekg.Msg
	err    error
}

// ask forwards r and returns the first NOERROR or NXDOMAIN reply, or else any error reply that arrived in
// time.
func (f *forwarder) ask(ctx context.Context, r *miekg.Msg) (*miekg.Msg, error) {
	servers := f.servers()
	n := uint32(len(servers))
	if n == 0 {
		return nil, errNoUpstream
	}
	select {
	case f.slots <- struct{}{}:
		defer func() { <-f.slots }()
	default:
		return nil, errBusy
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel() // runs before the wait

	// Try each server once, and then once more while time remains.
	tries := min(2*n, maxTries)
	wait := min(retryDelay, f.timeout/time.Duration(tries+1))
	outcomes := make(chan outcome, tries)
	first, asked, pending := f.first.Load(), uint32(0), 0
	next := func() {
		i := (first + asked) % n
		asked++
		pending++
		wg.Go(func() {
			m, err := f.exchange(ctx, servers[i], upstreamQuery(r))
			outcomes <- outcome{i, m, err}
		})
	}
	next()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	var errorReply *miekg.Msg
	var errs []error
	for {
		select {
		case o := <-outcomes:
			pending--
			switch {
			case o.err != nil:
				errs = append(errs, fmt.Errorf("query %v: %w", servers[o.server], o.err))
			case o.m.Rcode != miekg.RcodeSuccess && o.m.Rcode != miekg.RcodeNameError: // try the other servers
				errorReply = o.m
			default:
				f.first.Store(o.server)
				return o.m, nil
			}
			if asked < min(n, tries) {
				next()
				timer.Reset(wait)
				continue
			}
			if pending > 0 {
				continue
			}
		case <-timer.C:
			if asked < tries {
				next()
				timer.Reset(wait)
			}
			continue
		case <-ctx.Done():
			errs = append(errs, errSilent)
		}
		if errorReply != nil {
			return errorReply, nil
		}
		return nil, errors.Join(errs...)
	}
}

// upstreamQuery builds the query to forward for r, with a new random ID and the client's flags. It uses EDNS
// only if the client did, with a safe size and without the client's options.
func upstreamQuery(r *miekg.Msg) *miekg.Msg {
	q := new(miekg.Msg)
	q.Id = miekg.Id()
	q.RecursionDesired = r.RecursionDesired
	q.CheckingDisabled = r.CheckingDisabled
	q.AuthenticatedData = r.AuthenticatedData
	q.Question = r.Question
	if opt := r.IsEdns0(); opt != nil {
		q.SetEdns0(maxUDP, opt.Do())
	}
	return q
}

// relay converts an upstream reply into the reply to r. It clears the AD bit, because this server does not
// validate DNSSEC.
func relay(r, up *miekg.Msg) *miekg.Msg {
	m := new(miekg.Msg).SetReply(r)
	m.RecursionAvailable = up.RecursionAvailable
	m.Authoritative = up.Authoritative
	m.Truncated = up.Truncated
	m.Rcode = up.Rcode
	if m.Rcode > 0xf && r.IsEdns0() == nil {
		m.Rcode = miekg.RcodeServerFailure // extended RCODEs require EDNS
	}
	m.Answer, m.Ns, m.Extra = endToEnd(up.Answer), endToEnd(up.Ns), endToEnd(up.Extra)
	for _, rr := range m.Answer {
		if h := rr.Header(); h.Name != r.Question[0].Name && strings.EqualFold(h.Name, r.Question[0].Name) {
			h.Name = r.Question[0].Name // the cached reply may use another case
		}
	}
	return m
}

// endToEnd removes, in place, the hop-by-hop records: OPT, TSIG and SIG(0). A malicious server may put them
// in any section.
func endToEnd(rrs []miekg.RR) []miekg.RR {
	return slices.DeleteFunc(rrs, func(rr miekg.RR) bool {
		sig, is := rr.(*miekg.SIG)
		t := rr.Header().Rrtype
		isSIG0 := is && sig.TypeCovered == miekg.TypeNone // RFC 2931
		return t == miekg.TypeOPT || t == miekg.TypeTSIG || isSIG0
	})
}
