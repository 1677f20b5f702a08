package dns

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	miekg "github.com/miekg/dns"

	"weft/internal/prefixes"
)

// This file caches the addresses of external names for intercepted containers, because the relay to Docker's resolver
// costs many times as much as an answer from memory. No answer is shared between containers: each may have other
// servers, routes and access rules, and a server may answer by the source address.

// maxExternalAge limits how long an answer is reused. Nothing announces that Docker's upstream servers have changed, as
// they do when the host connects to a VPN.
const maxExternalAge = 30 * time.Second

// externalKey holds everything that a reply of Docker's resolver depends on. The zero value bypasses the cache.
type externalKey struct {
	scope uint64 // see containerView.cacheScope
	// generation is that of ContainersChanged. A container that starts may have an external name as an alias that only
	// Docker knows.
	generation uint64
	// query is the whole packet after its ID. It includes the flags for DNSSEC, and the case of the name.
	query string
}

// isOnlyOnMesh reports whether all networks of the container are known to be weft's.
func (v *containerView) isOnlyOnMesh() bool {
	isOther := func(n Network) bool { return !n.Mesh }
	return v.client != nil && len(v.client.Networks) > 0 && !slices.ContainsFunc(v.client.Networks, isOther) &&
		len(v.otherNetworks) == 0
}

// externalKeyOf returns the key for the query q, which was parsed from packet.
func (s *Server) externalKeyOf(v *containerView, q *query, packet []byte) externalKey {
	// EDNS options, such as a cookie or a client subnet, and signatures are meant for the upstream server.
	hasOptions := len(packet) > headerLen+len(q.name)+4+optLen
	wantsAddress := q.qtype == miekg.TypeA || q.qtype == miekg.TypeAAAA
	// A single label may be a name of the mesh, if Docker's upstream server is weft itself.
	if v.cacheScope == 0 || hasOptions || !wantsAddress || isSingleLabel(q.name) {
		return externalKey{}
	}
	return externalKey{v.cacheScope, s.containerGeneration.Load(), string(packet[2:])}
}

// isExternalAnswer reports whether a reply answers q with addresses, possibly after aliases, and none is a container's.
// Docker's resolver itself knows only the containers on the client's networks.
func (t *Table) isExternalAnswer(q *query, reply *miekg.Msg) bool {
	if reply.Rcode != miekg.RcodeSuccess || len(reply.Question) != 1 {
		return false
	}
	question := miekg.Question{Name: fromWire(string(q.name)), Qtype: q.qtype, Qclass: miekg.ClassINET}
	isContainer := func(a netip.Addr) bool {
		return prefixes.AnyContains(q.subnets, a) || prefixes.AnyContains(t.ranges, a) || t.inIPv6Range(a)
	}
	return reply.Question[0] == question && len(finalAddresses(reply)) > 0 && !hasAddress(reply, isContainer)
}

// finalAddresses returns the records of the question's type with which a reply's answer section ends.
func finalAddresses(reply *miekg.Msg) []miekg.RR {
	first := len(reply.Answer)
	for first > 0 && reply.Answer[first-1].Header().Rrtype == reply.Question[0].Qtype {
		first--
	}
	return reply.Answer[first:]
}

// cacheExternal caches a reply, unless it is truncated or has a TTL of zero.
func (s *Server) cacheExternal(key externalKey, reply *miekg.Msg, queriedAt time.Time) {
	if entry := newCacheEntry(reply, queriedAt); entry != nil {
		entry.ttl = min(entry.ttl, maxExternalAge)
		s.externalAnswers.put(key, entry)
	}
}

// answerFromCache writes a cached reply into buf, with its remaining TTLs. It shuffles the addresses, so that clients
// which take the first one still spread over all.
func (s *Server) answerFromCache(buf []byte, q *query, key externalKey) ([]byte, bool) {
	cached, fresh, _ := s.externalAnswers.get(key, time.Now())
	if !fresh {
		return buf, false
	}

	addrs := finalAddresses(cached)
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })

	// A reply that came over TCP may be too large for UDP. Docker's resolver then decides how to truncate it.
	cached.Id, cached.Compress = q.id, true
	reply, err := cached.PackBuffer(buf[:cap(buf)])
	if err != nil || len(reply) > q.maxReplySize {
		return buf, false
	}

	// As on the listeners, an external name counts as forwarded even if its answer is cached.
	s.queries.Add(1)
	s.forwarded.Add(1)
	return reply, true
}
