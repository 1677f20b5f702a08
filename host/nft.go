package host

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// newNft returns an nftables client that opens a socket per request, in the calling thread's network namespace.
func newNft() *nftables.Conn {
	c, _ := nftables.New(nftables.WithSockOptions(growBuffers)) // only a lasting one can fail
	return c
}

// growBuffers prepares a socket for large tables. A transaction goes out as one message, which must fit the send
// buffer, and its replies must fit the other one.
//
// For each datagram of a dump, the kernel walks a set from its start. It makes them as large as the largest buffer
// that the socket has received into, up to 32 KiB, and the library's buffer has only 4 KiB.
func growBuffers(c *netlink.Conn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	noop := netlink.Message{Header: netlink.Header{Type: netlink.Noop, Flags: netlink.Request | netlink.Acknowledge}}
	if _, err := c.Send(noop); err != nil {
		return err
	}
	ack := make([]byte, 32<<10)
	control := raw.Control(func(fd uintptr) { _, _, err = unix.Recvfrom(int(fd), ack, unix.MSG_DONTWAIT) })
	return errors.Join(err, control, c.SetReadBuffer(32<<20), c.SetWriteBuffer(32<<20))
}

// tables returns weft's tables in the order in which they are written. That of an unused feature is empty.
func (c *Config) tables(free []dnsListener) []table {
	return append(policyTables(c.Policy, c.IPv6),
		c.withFastPath(c.withRoutes(c.withClients(c.inetTable(free), free))),
		c.bridgeTable(),
		c.serviceTable(),
	)
}

// setTables reconciles weft's tables. Queries to the listeners in free bypass conntrack.
func (h *Host) setTables(c Config, free []dnsListener) error {
	var errs []error
	for _, t := range c.tables(free) {
		errs = append(errs, h.tables.reconcile(t))
	}
	if errors.Join(errs...) == nil {
		h.policy = c.Policy
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return h.tables.deleteStandIns()
}

// openToHost removes the rules that drop the host's own traffic to and from mesh addresses.
func (h *Host) openToHost() error {
	conn := h.tables.conn()
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	h.tables.forget(table{family: t.Family})
	var rules []*nftables.Rule
	for _, name := range []string{"input", "output"} { // the latter for tables of older releases
		more, err := conn.GetRules(t, &nftables.Chain{Name: name, Table: t})
		if err != nil {
			return fmt.Errorf("list rules of chain %s: %w", name, err)
		}
		rules = append(rules, more...)
	}
	for _, r := range rules {
		if !slices.ContainsFunc(r.Exprs, isOfMesh) {
			continue
		}
		if err := conn.DelRule(r); err != nil {
			return err
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("open table inet %s to the host: %w", tableName, err)
	}
	return nil
}

func isOfMesh(e expr.Any) bool {
	l, ok := e.(*expr.Lookup)
	return ok && l.SetName == setMesh
}

// tableExisted reports whether an earlier router has written t, which is so for the main tables if the bridge exists:
// it is created after them.
func tableExisted(t table) bool {
	if t.suffix != "" {
		return false
	}
	bridge, _ := findLink(hostNL, Bridge)
	return bridge != nil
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
	h.cache.config = nil
	return h.tables.own()
}

// ReleaseTables undoes OwnTables, and leaves the tables in place. It is idempotent.
func (h *Host) ReleaseTables() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tables.release()
}
