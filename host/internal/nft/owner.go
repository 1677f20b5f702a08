package nft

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

// ownedError means that another process owns a table.
type ownedError struct{ cause error }

func (e ownedError) Error() string { return "another process owns it: " + e.cause.Error() }
func (e ownedError) Unwrap() error { return e.cause }

// Hint returns the suggested remedy.
func (ownedError) Hint() string { return "stop the other weft router on this host" }

// owner is a netlink socket that owns tables: while it is open, the kernel lets no other socket change them. The
// nftables library cannot set table flags, so owner sends those requests itself.
type owner struct{ *Socket }

// Own makes this process the owner of the tables that w writes from now on. The error matches
// [errors.ErrUnsupported] before Linux 6.9. It is idempotent.
func (w *Writer) Own() error {
	if w.owner != nil {
		return nil
	}

	socket, err := Open()
	if err != nil {
		return err
	}
	o := &owner{socket}

	// Test for support by creating and deleting a table in one transaction.
	probe := Table{Family: nftables.TableFamilyINet, Suffix: "check"}
	err = o.sendTableRequests(probe.ID(), unix.NFT_MSG_NEWTABLE, unix.NFT_MSG_DELTABLE)
	// The kernel returns these errors for flags that it does not know.
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINVAL) {
		err = errors.ErrUnsupported
	}
	if err != nil {
		return errors.Join(fmt.Errorf("create a persistent nftables table: %w", err), o.Close())
	}

	// Tables that were written without an owner must be read and claimed by the next Reconcile.
	w.owner = o
	clear(w.writtenDigests)
	return nil
}

// Release gives up the ownership, and leaves the tables in place. It is idempotent.
func (w *Writer) Release() error {
	o := w.owner
	if o == nil {
		return nil
	}
	w.owner = nil
	return o.Close()
}

// Conn returns a connection that may change weft's tables, for one transaction.
func (w *Writer) Conn() *nftables.Conn {
	if w.owner == nil {
		return NewConn()
	}
	return w.owner.Conn()
}

// claimTable creates an empty table, or adopts one whose owner has exited. It is idempotent.
func (o *owner) claimTable(t Table) error {
	err := o.sendTableRequests(t.ID(), unix.NFT_MSG_NEWTABLE)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return errNotPersistent
	case errors.Is(err, unix.EPERM):
		return ownedError{err}
	}
	return err
}

// standInSuffix ends the name of a stand-in: a copy of a table that filters while the original is being replaced.
const standInSuffix = "-next"

// DeleteStandIns deletes the copies that a process left behind when it died while replacing a table.
func (w *Writer) DeleteStandIns() error {
	return w.deleteMatching(func(name string) bool { return strings.HasSuffix(name, standInSuffix) })
}

// replaceOwned recreates a table as an owned one. That takes several transactions, so a copy filters meanwhile. If
// this process dies first, the next one deletes the copy: see DeleteStandIns.
func (w *Writer) replaceOwned(t Table) error {
	standIn := t
	standIn.Suffix = strings.TrimPrefix(t.Suffix+standInSuffix, "-")
	if err := w.fillOwned(standIn); err != nil {
		return err
	}

	if err := w.deleteTable(t.ID()); err != nil {
		return err
	}
	if err := w.fillOwned(t); err != nil {
		return err
	}

	return w.deleteTable(standIn.ID())
}

// fillOwned makes this process the owner of t, and writes its contents. The table may exist already, such as a stand-in
// that an earlier process has left.
func (w *Writer) fillOwned(t Table) error {
	have, err := t.Read(NewConn())
	if err != nil {
		return err
	}

	// A chain's hook and a set's type cannot be changed, so a table in which they differ is deleted first.
	if t.Kernel().requiresDeleting(have) {
		if err := w.deleteTable(t.ID()); err != nil {
			return err
		}
		have = KernelTable{}
	}
	if err := w.owner.claimTable(t); err != nil {
		return err
	}

	// In a new table, the sets get a transaction of their own, because the kernel may activate new rules before the
	// elements that are added with them.
	if len(have.Chains) == 0 && len(t.Sets) > 0 {
		onlySets := t
		onlySets.Chains = nil
		if _, err := w.updateOwned(onlySets, onlySets.Kernel(), have); err != nil {
			return err
		}
		have = onlySets.Kernel()
	}

	_, err = w.updateOwned(t, t.Kernel(), have)
	return err
}

// sendTableRequests sends requests such as NFT_MSG_NEWTABLE for an owned, persistent table, in one transaction.
func (o *owner) sendTableRequests(t *nftables.Table, requests ...netlink.HeaderType) error {
	attrs, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: unix.NFTA_TABLE_NAME, Data: []byte(t.Name + "\x00")},
		{Type: unix.NFTA_TABLE_FLAGS, Data: binary.BigEndian.AppendUint32(nil, flagOwner|flagPersist)},
	})
	if err != nil {
		return err
	}

	// A transaction is a batch of messages between a begin and an end message. Each starts with a struct nfgenmsg: the
	// family, the version, and two bytes that name the subsystem in the begin and end messages.
	message := func(kind netlink.HeaderType, data []byte) netlink.Message {
		return netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request}, Data: data}
	}
	subsystem := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	batch := []netlink.Message{message(unix.NFNL_MSG_BATCH_BEGIN, subsystem)}
	for _, r := range requests {
		batch = append(batch,
			message(unix.NFNL_SUBSYS_NFTABLES<<8|r, append([]byte{byte(t.Family), unix.NFNETLINK_V0, 0, 0}, attrs...)))
	}

	o.prepareRequest()
	if _, err := o.netlinkConn.SendMessages(append(batch, message(unix.NFNL_MSG_BATCH_END, subsystem))); err != nil {
		return err
	}

	// The kernel has processed the batch by now. No acknowledgements were requested, so it replies only with errors.
	rejected, err := o.drainReplies()
	return errors.Join(rejected, err)
}
