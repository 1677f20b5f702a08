package dns

import (
	"context"
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// addressTypes are the record types that can give a client an address. Mail and certificate challenges need the public
// records of the other types.
var addressTypes = []uint16{miekg.TypeA, miekg.TypeAAAA, miekg.TypeHTTPS, miekg.TypeSVCB}

// rewriteOrForward answers a query for a name outside the table. If Options.Rewrite maps the name to a mesh name that
// the client can reach, the client gets that name's addresses. Otherwise the query is forwarded. Nil means no reply.
func (s *Server) rewriteOrForward(ctx context.Context, req *miekg.Msg, src querySource) *miekg.Msg {
	question := req.Question[0]
	target := ""
	if s.opts.Rewrite != nil && slices.Contains(addressTypes, question.Qtype) {
		target = s.opts.Rewrite(src.addr, question.Name)
	}
	if target == "" {
		return s.forward(ctx, req, src)
	}

	if addrs := s.table.Load().LookupReachable(s.opts.Subnets(src.addr), target); len(addrs) > 0 {
		return s.rewrittenReply(req, addrs)
	}

	// The target may return at any time, so the client must not keep the public answer.
	resp := s.forward(ctx, req, src)
	if resp != nil {
		for _, rr := range slices.Concat(resp.Answer, resp.Ns) {
			rr.Header().Ttl = min(rr.Header().Ttl, s.ttl)
		}
	}
	return resp
}

// rewrittenReply answers an A query with addrs, and any other query with no records, so that the client cannot prefer
// a public address. There is no CNAME record, because many clients cannot resolve its target.
func (s *Server) rewrittenReply(req *miekg.Msg, addrs []netip.Addr) *miekg.Msg {
	resp := replyWith(req, miekg.RcodeSuccess)
	question := req.Question[0]
	if question.Qtype != miekg.TypeA {
		return resp
	}

	header := miekg.RR_Header{Name: question.Name, Rrtype: miekg.TypeA, Class: miekg.ClassINET, Ttl: s.ttl}
	for _, a := range addrs {
		resp.Answer = append(resp.Answer, &miekg.A{Hdr: header, A: a.AsSlice()})
	}
	return resp
}

// LookupReachable returns the IPv4 addresses that a client in these subnets gets for a single-label name, in answer
// order. Unlike [Table.Lookup], it never returns a container of another network. Nil subnets mean any.
func (t *Table) LookupReachable(subnets []netip.Prefix, name string) []netip.Addr {
	// The table answers an actual query, so that the result cannot differ from what the client would resolve itself.
	q := query{subnets: subnets, confined: len(subnets) > 0}
	m := new(miekg.Msg).SetQuestion(miekg.Fqdn(name), miekg.TypeA)
	if !q.fromMsg(m, false) {
		return nil
	}
	packed, _, ok := t.answer(nil, &q, 0)
	if !ok || m.Unpack(packed) != nil {
		return nil
	}

	return answerAddrs(m)
}
