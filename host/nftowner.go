package host

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// NFT_TABLE_F_OWNER and NFT_TABLE_F_PERSIST of linux/netfilter/nf_tables.h. Without the latter, the kernel deletes a
// table when its owner exits.
const flagOwner, flagPersist = 1 << 1, 1 << 2

// errNotPersistent means that a table was created without an owner. It cannot get one, and must be recreated.
var errNotPersistent = errors.New("the table is not persistent")

// owner is a netlink socket that owns persistent tables. The nftables library cannot set table flags, so owner sends
// those requests itself.
type owner struct {
	conn   *nftables.Conn
	socket *netlink.Conn // of conn
}

// OwnTables makes this process the owner of the tables that Set writes from now on. Other programs cannot change
// them, and `nft flush ruleset` skips them. After ReleaseTables or a crash they keep filtering, and any program may
// change or adopt them.
//
// The error matches [errors.ErrUnsupported] before Linux 6.9. Set works after any error, but can then only repair
// the tables.
func (h *Host) OwnTables() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.owner != nil {
		return nil
	}
	o := new(owner)
	keep := func(c *netlink.Conn) error { o.socket = c; return nil }
	var err error
	if o.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(growBuffers, keep)); err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	probe := table{family: nftables.TableFamilyINet, suffix: "check"}
	err = o.transact(probe.id(), unix.NFT_MSG_NEWTABLE, unix.NFT_MSG_DELTABLE)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINVAL) { // of flags that the kernel does not know
		err = errors.ErrUnsupported
	}
	if err != nil {
		return errors.Join(fmt.Errorf("create a persistent nftables table: %w", err), o.conn.CloseLasting())
	}
	h.owner, h.cache.config = o, nil
	clear(h.written)
	return nil
}

// ReleaseTables undoes OwnTables, and leaves the tables in place. It is idempotent.
func (h *Host) ReleaseTables() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	o := h.owner
	if o == nil {
		return nil
	}
	h.owner = nil
	return o.conn.CloseLasting()
}

// nftConn returns a connection that may change weft's tables, for one transaction. mu is held.
func (h *Host) nftConn() *nftables.Conn {
	if h.owner == nil {
		return newNft()
	}
	_, _ = h.owner.drain() // after some errors, the library leaves replies unread
	return h.owner.conn
}

// claim creates an empty table, or adopts one whose owner has exited. It is idempotent.
func (o *owner) claim(t table) error {
	err := o.transact(t.id(), unix.NFT_MSG_NEWTABLE)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return errNotPersistent
	case errors.Is(err, unix.EPERM):
		return &hintError{fmt.Errorf("another process owns it: %w", err), "stop the other weft router on this host"}
	}
	return err
}

// standInSuffix ends the name of a table that filters while another is being replaced.
const standInSuffix = "-next"

// replaceOwned recreates a table as an owned one. That takes several transactions, so a copy filters meanwhile. If
// this process dies first, the next one deletes the copy: see setTables.
func (h *Host) replaceOwned(t table) error {
	standIn := t
	standIn.suffix = strings.TrimPrefix(t.suffix+standInSuffix, "-")
	if err := h.fillOwned(standIn); err != nil {
		return err
	}
	if err := h.deleteTable(t.id()); err != nil {
		return err
	}
	if err := h.fillOwned(t); err != nil {
		return err
	}
	return h.deleteTable(standIn.id())
}

// fillOwned claims and writes a table. The sets come first, because the kernel may activate new rules before the
// elements that are added with them.
func (h *Host) fillOwned(t table) error {
	have, err := t.read(newNft())
	if err == nil && t.kernel().misfits(have) {
		have, err = kernelTable{}, h.deleteTable(t.id())
	}
	if err == nil {
		err = h.owner.claim(t)
	}
	if err == nil && len(have.chains) == 0 && len(t.sets) > 0 {
		sets := t
		sets.chains = nil
		_, err = sets.update(h.nftConn(), sets.kernel(), have)
		have = sets.kernel()
	}
	if err == nil {
		_, err = t.update(h.nftConn(), t.kernel(), have)
	}
	return err
}

// transact sends requests about a table in one transaction.
func (o *owner) transact(t *nftables.Table, requests ...netlink.HeaderType) error {
	attrs, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: unix.NFTA_TABLE_NAME, Data: []byte(t.Name + "\x00")},
		{Type: unix.NFTA_TABLE_FLAGS, Data: binary.BigEndian.AppendUint32(nil, flagOwner|flagPersist)},
	})
	if err != nil {
		return err
	}
	message := func(kind netlink.HeaderType, data []byte) netlink.Message {
		return netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request}, Data: data}
	}
	subsystem := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES} // struct nfgenmsg
	batch := []netlink.Message{message(unix.NFNL_MSG_BATCH_BEGIN, subsystem)}
	for _, r := range requests {
		batch = append(batch,
			message(unix.NFNL_SUBSYS_NFTABLES<<8|r, append([]byte{byte(t.Family), unix.NFNETLINK_V0, 0, 0}, attrs...)))
	}
	if _, err := o.drain(); err != nil {
		return err
	}
	if _, err := o.socket.SendMessages(append(batch, message(unix.NFNL_MSG_BATCH_END, subsystem))); err != nil {
		return err
	}
	// The kernel has processed the batch by now. No acknowledgements were requested, so it replies only with errors.
	rejected, err := o.drain()
	return errors.Join(rejected, err)
}

// drain discards the queued replies without blocking, and returns the first error among them.
func (o *owner) drain() (rejected, err error) {
	raw, err := o.socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	var reply [unix.SizeofNlMsghdr + 4]byte // up to the code of an error message
	control := raw.Control(func(fd uintptr) {
		for err == nil || err == unix.ENOBUFS || err == unix.EINTR {
			var n int
			n, _, err = unix.Recvfrom(int(fd), reply[:], unix.MSG_DONTWAIT)
			kind, code := binary.NativeEndian.Uint16(reply[4:]), binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:])
			if err == nil && rejected == nil && n == len(reply) && kind == unix.NLMSG_ERROR && code != 0 {
				rejected = unix.Errno(-int32(code))
			}
		}
	})
	if err == unix.EAGAIN {
		err = nil
	}
	return rejected, errors.Join(err, control)
}
