package main

import (
	"encoding/binary"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// event is a packet as one of the observer's chains sees it, or its end. It does not name weft's chains or rules.
type event struct {
	what    string // the observing chain and the conntrack state, or the reason for a drop
	in, out string
	mark    uint32
	headers string // of IP and the transport protocol; empty for a drop
}

func (e event) String() string {
	return fmt.Sprintf("\n\t%s: in %q out %q mark %#x %x", e.what, e.in, e.out, e.mark, e.headers)
}

// loopPort is that of machine.loop, whose packets are not traced.
const loopPort = 9

// observer returns tables that trace the test's packets, and look at them wherever another firewall might. They drop
// what the kernel sends in response, whose rate limits depend on time.
func observer() string {
	var script strings.Builder
	fmt.Fprintf(&script, `table inet observer {
		chain received {
			type filter hook prerouting priority -1000
			iif lo udp dport %[1]d accept
			meta nftrace set 1
		}
		chain sent {
			type filter hook output priority -1000
			udp dport %[1]d notrack accept
			ip ttl %[2]d meta nftrace set 1 accept
			ip6 hoplimit %[2]d meta nftrace set 1 accept
			drop
		}
		`, loopPort, testTTL)

	for _, at := range []string{
		"prerouting -250", "prerouting 1000", "input 0", "forward 0", "output -250", "output 0", "output 1000", "postrouting 1000",
	} {
		hook, priority, _ := strings.Cut(at, " ")
		fmt.Fprintf(&script, "chain at-%[1]s%[2]s {\ntype filter hook %[1]s priority %[2]s\n", hook, priority)
		for _, state := range []string{"untracked", "new", "established", "related", "invalid"} {
			fmt.Fprintf(&script, "ct state %[1]s accept comment \"%[2]s, %[1]s\"\n", state, at)
		}
		script.WriteString("}\n")
	}

	return script.String() + `}
	table bridge observer {
		chain received { type filter hook prerouting priority -1000; meta nftrace set 1; }
		chain admitted { type filter hook prerouting priority -250; accept comment "bridge prerouting"; }
		chain bridged { type filter hook forward priority 1000; accept comment "bridge forward"; }
	}`
}

// ruleID identifies a rule in a trace.
type ruleID struct {
	family nftables.TableFamily
	table  string
	handle uint64
}

// tracer reads the kernel's nftables trace of a network namespace.
type tracer struct {
	t       *testing.T
	socket  int
	buffer  []byte
	rules   map[ruleID]string // the comment, and how the rule counts and rejects
	links   map[uint32]string // by index
	reasons map[string]bool   // of all drops so far
}

func newTracer(t *testing.T) *tracer {
	sh(t, "nft -f - <<END\n"+observer()+"\nEND")
	r := &tracer{
		t:       t,
		socket:  closeLater(t)(unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)),
		buffer:  make([]byte, 1<<13),
		rules:   map[ruleID]string{},
		links:   map[uint32]string{},
		reasons: map[string]bool{},
	}
	check(t, unix.SetsockoptInt(r.socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20))
	check(t, unix.Bind(r.socket, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (unix.NFNLGRP_NFTRACE - 1)}))

	links, err := net.Interfaces()
	check(t, err)
	for _, l := range links {
		r.links[uint32(l.Index)] = l.Name
	}

	conn, err := nftables.New(nftables.AsLasting())
	check(t, err)
	defer conn.CloseLasting()
	chains, err := conn.ListChains()
	check(t, err)
	for _, c := range chains {
		rules, err := conn.GetRules(c.Table, c)
		check(t, err)
		for _, rule := range rules {
			r.rules[ruleID{c.Table.Family, c.Table.Name, rule.Handle}] = describe(rule)
		}
	}
	return r
}

func describe(rule *nftables.Rule) string {
	text, _ := userdata.GetString(rule.UserData, userdata.TypeComment)
	for _, e := range rule.Exprs {
		switch e := e.(type) {
		case *expr.Counter:
			text += "; counted"
		case *expr.Reject:
			text += fmt.Sprint("; rejected with ", *e)
		}
	}
	return text
}

// attributes indexes netlink attributes by type.
func attributes(b []byte) (byType [32][]byte) {
	for len(b) >= unix.SizeofNlAttr {
		size, kind := int(binary.NativeEndian.Uint16(b)), binary.NativeEndian.Uint16(b[2:])&^unix.NLA_F_NESTED
		if int(kind) < len(byType) {
			byType[kind] = b[unix.SizeofNlAttr:size]
		}
		b = b[min(len(b), (size+3)&^3):]
	}
	return byType
}

// number decodes an attribute, which is 0 if it is absent.
func number(b []byte) (n uint64) {
	for _, x := range b {
		n = n<<8 | uint64(x)
	}
	return n
}

// events returns the events since the last call.
func (r *tracer) events() (path []event) {
	const nfgenmsgSize, drop = 4, 0
	for {
		n, err := unix.Read(r.socket, r.buffer)
		if err == unix.EAGAIN {
			return path
		}
		check(r.t, err)

		message := r.buffer[unix.SizeofNlMsghdr:n]
		attrs := attributes(message[nfgenmsgSize:])
		id := ruleID{
			family: nftables.TableFamily(message[0]),
			table:  unix.ByteSliceToString(attrs[unix.NFTA_TRACE_TABLE]),
			handle: number(attrs[unix.NFTA_TRACE_RULE_HANDLE]),
		}

		e := event{what: r.rules[id]}
		switch verdict := attributes(attrs[unix.NFTA_TRACE_VERDICT])[unix.NFTA_VERDICT_CODE]; {
		case verdict != nil && number(verdict) == drop:
			reason, _, _ := strings.Cut(e.what, ";")
			r.reasons[reason] = true
			path = append(path, event{what: fmt.Sprintf("dropped in family %d: %s", id.family, e.what)})
		case id.table == "observer" && e.what != "":
			e.in, e.out = r.links[uint32(number(attrs[unix.NFTA_TRACE_IIF]))], r.links[uint32(number(attrs[unix.NFTA_TRACE_OIF]))]
			e.mark = uint32(number(attrs[unix.NFTA_TRACE_MARK]))
			e.headers = string(attrs[unix.NFTA_TRACE_NETWORK_HEADER]) + string(attrs[unix.NFTA_TRACE_TRANSPORT_HEADER])
			path = append(path, e)
		}
	}
}
