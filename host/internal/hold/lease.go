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
	"weft/internal/wait"
)

const (
	// Timeout makes a lease expire 12 to 14 s after a crash: later than a restart of 10 s, and within 15 s.
	Timeout         = 14 * time.Second
	renewalInterval = 2 * time.Second

	// leaseSet has one element while the lease lasts: a property that every packet in question has.
	// A constant would do as the key, but nft(8) lists that in a form which it cannot read back.
	leaseSet = "lease"
	// beforeRaw is ahead of conntrack and of other programs' raw chains.
	beforeRaw = -301
)

// leaseScope is the table of a lease, and the packet property that is the key of its one element.
type leaseScope struct {
	description string // of the rules, for messages
	table       *nftables.Table
	key         expr.MetaKey
	keyType     nftables.SetDatatype
}

func (s leaseScope) tableName() string { return nft.FamilyNames[s.table.Family] + " " + s.table.Name }

// Lease keeps rules active while this process runs, and for a short time afterwards. The rules
// depend on a set element with a timeout, so the kernel disables them without help from any process.
//
// The lease is renewed by a datagram that a rule records and drops. That is much cheaper than an
// nftables transaction, and reveals a deleted table, because the datagram is then not dropped.
type Lease struct {
	leaseScope
	extraSets     []nftables.Set // dynamic sets that the rules fill, besides leaseSet
	log           *slog.Logger
	renewalSocket *net.UDPConn // on loopback; sends the renewals to itself
	timeout       time.Duration
	// queueRules queues the rules on conn. renewal must come first in a filter chain at the output hook.
	queueRules func(conn *nftables.Conn, renewal nft.Rule)

	mu sync.Mutex // guards the fields below
	// nftSocket stays open, because closing it right after a transaction waits for an RCU grace period. It is nil once
	// the lease has ended.
	nftSocket      *nft.Socket
	renewalTimer   *time.Timer
	renewalFailing bool // the last renewal failed, and that was logged
}

// start replaces a previous router's rules in one transaction, and keeps renewing the lease.
func (l *Lease) start(options ...nftables.ConnOption) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.nftSocket, err = nft.Open(options...); err != nil {
		return err
	}
	if err := l.installLocked(); err != nil {
		return errors.Join(err, l.nftSocket.Close())
	}
	l.renewalTimer = time.AfterFunc(wait.UntilTick(renewalInterval), l.renewOrRepair)
	return nil
}

// installLocked writes the table, its sets and its rules in one transaction, and then renews the lease, without which
// the rules have no effect.
func (l *Lease) installLocked() error {
	conn := l.nftSocket.Conn()
	conn.AddTable(l.table)
	var err error
	for _, set := range append(slices.Clone(l.extraSets), nftables.Set{Name: leaseSet, KeyType: l.keyType}) {
		set.Table, set.HasTimeout, set.Dynamic = l.table, true, true
		err = errors.Join(err, nft.AddSet(conn, &set))
	}
	if err == nil {
		l.queueRules(conn, l.renewalRule())
		err = nft.Flush(conn)
	}
	if err != nil {
		return fmt.Errorf("write table %s: %w", l.tableName(), err)
	}

	_, err = l.sendRenewal()
	return err
}

// renewalRule returns the rule that consumes a renewal datagram: it restarts the timeout of the lease's element, and
// drops the datagram.
func (l *Lease) renewalRule() nft.Rule {
	update := nft.MatchOf(
		nft.Meta(l.key, nft.Reg1),
		&expr.Dynset{SrcRegKey: nft.Reg1, SetName: leaseSet, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: l.timeout})
	return nft.NewRule("renew the lease", fromRouter, nft.Dport("udp", l.renewalAddr().Port), update, discard)
}

func (l *Lease) renewalAddr() *net.UDPAddr { return l.renewalSocket.LocalAddr().(*net.UDPAddr) }

// sendRenewal sends one renewal, and reports whether the rule was there to receive it.
func (l *Lease) sendRenewal() (received bool, err error) {
	// A control message marks only this datagram, because the socket may also serve DNS clients.
	header := unix.Cmsghdr{Level: unix.SOL_SOCKET, Type: unix.SO_MARK}
	header.SetLen(unix.CmsgLen(4))
	mark, err := binary.Append(nil, binary.NativeEndian, header)
	if err != nil {
		return false, err
	}

	_, _, err = l.renewalSocket.WriteMsgUDP([]byte{0}, binary.NativeEndian.AppendUint32(mark, Mark), l.renewalAddr())
	// EPERM means that netfilter has dropped the datagram.
	if errors.Is(err, unix.EPERM) {
		return true, nil
	}
	return false, err
}

// renewOrRepair renews the lease, and restores the rules if another program has flushed them.
func (l *Lease) renewOrRepair() {
	l.mu.Lock()
	defer l.mu.Unlock()

	// The timer may have fired just before End stopped it.
	if l.nftSocket == nil {
		return
	}

	// A datagram that no rule has dropped shows that the rules are gone.
	received, err := l.sendRenewal()
	if err == nil && !received {
		if err = l.installLocked(); err == nil {
			l.log.Warn("repaired the "+l.description+", which another program removed", "table", l.tableName())
		}
	}

	// Only the first of a series of failures is logged.
	if err != nil && !l.renewalFailing {
		l.log.Warn("cannot renew the lease of the "+l.description+"; retrying", "err", err)
	}
	l.renewalFailing = err != nil
	l.renewalTimer.Reset(wait.UntilTick(renewalInterval))
}

// End stops the renewals. With keepRules, the rules stay active for one more timeout; without it, they are deleted. It
// is idempotent, and does not close the renewal socket.
func (l *Lease) End(keepRules bool) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	conn := l.nftSocket
	if conn == nil {
		return nil
	}

	l.nftSocket = nil
	l.renewalTimer.Stop()
	if keepRules {
		_, err = l.sendRenewal()
	} else {
		err = l.deleteTable(conn.Conn())
	}

	// Closing waits for an RCU grace period, and nothing is buffered.
	go func() { _ = conn.Close() }()
	return err
}

func (s leaseScope) deleteTable(conn *nftables.Conn) error {
	conn.DelTable(s.table)
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete table %s: %w", s.tableName(), err)
	}
	return nil
}

var (
	fromRouter = nft.MetaIs(expr.MetaKeyMARK, binary.NativeEndian.AppendUint32(nil, Mark)...)
	// discard drops a packet without counting it.
	discard = nft.MatchOf(&expr.Verdict{Kind: expr.VerdictDrop})
)
