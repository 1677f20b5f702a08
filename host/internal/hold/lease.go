package hold

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

const (
	// Timeout makes a lease expire 12 to 14 s after a crash: later than a restart of 10 s, and within 15 s.
	Timeout      = 14 * time.Second
	leaseRenewal = 2 * time.Second

	// leaseSet has one element while the lease lasts: a property that every packet in question has.
	// A constant would do as the key, but nft(8) lists that in a form which it cannot read back.
	leaseSet = "lease"
	// beforeRaw is ahead of conntrack and of other programs' raw chains.
	beforeRaw = -301
)

// leaseScope is the table of a lease, and the packet property that is the key of its one element.
type leaseScope struct {
	what    string // for log messages
	table   *nftables.Table
	key     expr.MetaKey
	keyType nftables.SetDatatype
}

func (s leaseScope) name() string { return nft.FamilyNames[s.table.Family] + " " + s.table.Name }

// Lease keeps rules active while this process runs, and for a short time afterwards. The rules
// depend on a set element with a timeout, so the kernel disables them without help from any process.
//
// The lease is renewed by a datagram that a rule records and drops. That is much cheaper than an
// nftables transaction, and reveals a deleted table, because the datagram is then not dropped.
type Lease struct {
	leaseScope
	sets    []nftables.Set // further ones, which the rules fill
	log     *slog.Logger
	socket  *net.UDPConn // on loopback; sends the renewals to itself
	timeout time.Duration
	// write queues the rules. renewal must come first in a filter chain at the output hook.
	write func(conn *nftables.Conn, renewal nft.Rule)

	mu sync.Mutex // guards the fields below
	// conn stays open, because closing it right after a transaction waits for an RCU grace period.
	// Nil once the lease has ended.
	conn    *nft.Socket
	timer   *time.Timer
	failing bool // the last renewal failed, and that was logged
}

// start replaces a previous router's rules in one transaction, and keeps renewing the lease.
func (l *Lease) start(options ...nftables.ConnOption) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.conn, err = nft.Open(options...); err != nil {
		return err
	}
	if err := l.installLocked(); err != nil {
		return errors.Join(err, l.conn.Close())
	}
	l.timer = time.AfterFunc(untilRenewal(), l.tick)
	return nil
}

// untilRenewal aligns the renewals of all leases, so that an idle router wakes once for all of them.
func untilRenewal() time.Duration {
	return leaseRenewal - time.Duration(time.Now().UnixNano())%leaseRenewal
}

func (l *Lease) installLocked() error {
	conn := l.conn.Conn()
	conn.AddTable(l.table)
	var err error
	for _, set := range append(slices.Clone(l.sets), nftables.Set{Name: leaseSet, KeyType: l.keyType}) {
		set.Table, set.HasTimeout, set.Dynamic = l.table, true, true
		err = errors.Join(err, nft.AddSet(conn, &set))
	}
	if err == nil {
		l.write(conn, l.renewalRule())
		err = nft.Flush(conn)
	}
	if err != nil {
		return fmt.Errorf("write table %s: %w", l.name(), err)
	}

	_, err = l.renew()
	return err
}

func (l *Lease) renewalRule() nft.Rule {
	update := nft.Match{Exprs: []expr.Any{nft.Meta(l.key, nft.Reg1),
		&expr.Dynset{SrcRegKey: nft.Reg1, SetName: leaseSet, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: l.timeout}}}
	return nft.NewRule("renew the lease", fromRouter, nft.Dport("udp", l.self().Port), update, discard)
}

func (l *Lease) self() *net.UDPAddr { return l.socket.LocalAddr().(*net.UDPAddr) }

// renew sends one renewal, and reports whether the rule was there to receive it.
func (l *Lease) renew() (received bool, err error) {
	header := unix.Cmsghdr{Level: unix.SOL_SOCKET, Type: unix.SO_MARK}
	header.SetLen(unix.CmsgLen(4))
	mark, err := binary.Append(nil, binary.NativeEndian, header)
	if err != nil {
		return false, err
	}

	_, _, err = l.socket.WriteMsgUDP([]byte{0}, binary.NativeEndian.AppendUint32(mark, Mark), l.self())
	// EPERM means that netfilter has dropped the datagram.
	if errors.Is(err, unix.EPERM) {
		return true, nil
	}
	return false, err
}

// tick renews the lease, and restores the rules if another program has flushed them.
func (l *Lease) tick() {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.conn == nil {
		return
	}

	received, err := l.renew()
	if err == nil && !received {
		if err = l.installLocked(); err == nil {
			l.log.Warn("repaired the "+l.what+", which another program removed", "table", l.name())
		}
	}

	if err != nil && !l.failing {
		l.log.Warn("cannot renew the lease of the "+l.what+"; retrying", "err", err)
	}
	l.failing = err != nil
	l.timer.Reset(untilRenewal())
}

// End stops the renewals. With keep, the rules stay active for one more timeout; without it, they are
// deleted. It is idempotent, and does not close the socket.
func (l *Lease) End(keep bool) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	conn := l.conn
	if conn == nil {
		return nil
	}

	l.conn = nil
	l.timer.Stop()
	if keep {
		_, err = l.renew()
	} else {
		err = l.delete(conn.Conn())
	}

	// Closing waits for an RCU grace period, and nothing is buffered.
	go func() { _ = conn.Close() }()
	return err
}

func (s leaseScope) delete(conn *nftables.Conn) error {
	conn.DelTable(s.table)
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete table %s: %w", s.name(), err)
	}
	return nil
}

var (
	fromRouter = nft.MetaIs(expr.MetaKeyMARK, binary.NativeEndian.AppendUint32(nil, Mark)...)
	// discard drops a packet without counting it.
	discard = nft.Match{Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}}
)
