package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	miekg "github.com/miekg/dns"
)

const (
	// maxForged is how many mismatched replies are taken as a spoofing attempt, after which the query is
	// retried over TCP.
	maxForged = 32
	// udpBufferSize exceeds the advertised EDNS size, because some servers ignore that.
	udpBufferSize = 4096
)

var errForged = errors.New("too many mismatched replies")

// dialer opens a connection to an upstream server. network is "udp" or "tcp".
type dialer func(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error)

// dialFromHost connects by the host's own routes.
var dialFromHost dialer = func(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, server.String())
}

// exchange queries one server over UDP from a fresh port, and retries over TCP if the reply is truncated or
// spoofing is suspected. It gives up when ctx is cancelled.
func (d dialer) exchange(ctx context.Context, server netip.AddrPort, req *miekg.Msg) (*miekg.Msg, error) {
	packed, err := req.Pack()
	if err != nil {
		return nil, fmt.Errorf("pack query: %w", err)
	}

	reply, err := d.exchangeUDP(ctx, server, req, packed)
	complete := err == nil && !reply.Truncated
	failed := err != nil && err != errForged
	if complete || failed {
		return reply, err
	}

	tcpReply, tcpErr := d.exchangeTCP(ctx, server, req, packed)
	// If only TCP has failed, return the truncated reply.
	if tcpErr != nil && err == nil && ctx.Err() == nil {
		return reply, nil
	}
	return tcpReply, tcpErr
}

// dial returns a connection whose I/O fails when ctx is cancelled, and a function that closes it.
func (d dialer) dial(ctx context.Context, network string, server netip.AddrPort) (net.Conn, func(), error) {
	conn, err := d(ctx, network, server)
	if err != nil {
		return nil, nil, err
	}
	stop := interruptOnCancel(ctx, conn)
	return conn, func() { stop(); conn.Close() }, nil
}

// exchangeUDP sends packed, the wire form of req, and returns the first packet that is a reply to it. After maxForged
// other packets, it returns errForged.
func (d dialer) exchangeUDP(
	ctx context.Context, server netip.AddrPort, req *miekg.Msg, packed []byte,
) (*miekg.Msg, error) {
	// A connected socket receives only this server's packets, and reports ICMP port unreachable.
	conn, closeConn, err := d.dial(ctx, "udp", server)
	if err != nil {
		return nil, err
	}
	defer closeConn()

	if _, err := conn.Write(packed); err != nil {
		return nil, err
	}

	buf := make([]byte, udpBufferSize)
	for range maxForged {
		n, err := conn.Read(buf)
		if err != nil {
			return nil, err
		}
		reply, err := parseReplyTo(req, buf[:n])
		// Ignore a forged or corrupt packet, because the genuine reply may still arrive.
		if err != nil {
			continue
		}
		// A reply that fills the buffer may have been cut short.
		if n == len(buf) {
			reply.Truncated = true
		}
		return reply, nil
	}
	return nil, errForged
}

func (d dialer) exchangeTCP(
	ctx context.Context, server netip.AddrPort, req *miekg.Msg, packed []byte,
) (*miekg.Msg, error) {
	conn, closeConn, err := d.dial(ctx, "tcp", server)
	if err != nil {
		return nil, err
	}
	defer closeConn()

	reply, err := exchangeStream(conn, packed)
	if err != nil {
		return nil, err
	}
	return parseReplyTo(req, reply)
}

// exchangeStream sends one message over TCP and reads the next.
func exchangeStream(conn net.Conn, packed []byte) ([]byte, error) {
	framed := binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(packed)), uint16(len(packed)))
	if _, err := conn.Write(append(framed, packed...)); err != nil {
		return nil, err
	}
	return readMessage(conn, nil)
}

// interruptOnCancel interrupts I/O on conn when ctx is cancelled, until stop is called. stop reports whether conn is
// still usable.
func interruptOnCancel(ctx context.Context, conn net.Conn) (stop func() bool) {
	return context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
}

// parseReplyTo parses a packet and checks that it is the reply to req (RFC 5452, 9): the same ID and, ignoring case,
// the same question. A truncated reply need not parse completely, and an error reply may omit the question.
func parseReplyTo(req *miekg.Msg, packet []byte) (*miekg.Msg, error) {
	reply := new(miekg.Msg)
	err := reply.Unpack(packet)
	if err != nil && !reply.Truncated {
		return nil, fmt.Errorf("parse reply: %w", err)
	}
	if !reply.Response || reply.Id != req.Id || reply.Opcode != miekg.OpcodeQuery {
		return nil, errors.New("not a reply to this query")
	}

	switch {
	case len(reply.Question) == 1:
		got, want := reply.Question[0], req.Question[0]
		if got.Qtype != want.Qtype || got.Qclass != want.Qclass || !strings.EqualFold(got.Name, want.Name) {
			return nil, errors.New("reply to another question")
		}
	// Some servers report an error with only a header, which is accepted.
	case len(reply.Question) == 0 && isErrorReply(reply):
	default:
		return nil, errors.New("reply without the question")
	}

	// miekg/dns accepts the empty records of dynamic updates but packs them incorrectly. Reject replies that
	// do not survive a round trip.
	reply.Compress = true
	repacked, err := reply.Pack()
	if err == nil {
		err = new(miekg.Msg).Unpack(repacked)
	}
	if err != nil {
		return nil, fmt.Errorf("repack reply: %w", err)
	}
	return reply, nil
}
