package host

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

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
		errs = append(errs, h.setTable(t))
	}
	if errors.Join(errs...) == nil {
		h.policy = c.Policy
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return h.deleteTables(func(name string) bool { return strings.HasSuffix(name, standInSuffix) })
}

// setTable reconciles a whole table, and logs if another program has changed it.
func (h *Host) setTable(t table) error {
	want := t.kernel()
	wanted := t.digest(want)
	written, known := h.written[t.name()]
	unchanged := map[string]kernelSet{}
	if known && h.owner != nil && !want.isEmpty() { // no other program can have changed it
		if maps.Equal(written, wanted) {
			return nil
		}
		for name, s := range want.sets {
			if written[name] == wanted[name] {
				unchanged[name] = s
			}
		}
	}
	have, err := t.readExcept(newNft(), unchanged)
	if err != nil {
		return fmt.Errorf("read table %s: %w", t.name(), err)
	}
	damaged := known && !maps.Equal(t.digest(have), written)
	if !known && t.suffix == "" && have.isEmpty() { // it may have been deleted while no router ran
		bridge, _ := findLink(hostNL, Bridge) // which is created after the tables
		damaged = bridge != nil
	}
	changed, err := h.applyTable(t, want, have, true)
	if err != nil {
		return err
	}
	if h.written[t.name()] = wanted; damaged && changed {
		h.log.Warn("repaired a firewall table that another program changed; denied traffic may have passed meanwhile",
			"table", t.name(), "deleted", have.isEmpty())
	}
	return nil
}

// writeTable changes a table, or some of its sets, from have to t without reading the kernel.
func (h *Host) writeTable(t table, have kernelTable) (changed bool, err error) {
	want := t.kernel()
	changed, err = h.applyTable(t, want, have, have.isEmpty())
	if written, known := h.written[t.name()]; known && changed {
		written.change(t.digest(have), t.digest(want))
	}
	return changed, err
}

// applyTable writes a table. unclaimed means that it may not exist or have this process as its owner.
func (h *Host) applyTable(t table, want, have kernelTable, unclaimed bool) (changed bool, err error) {
	if h.owner != nil && unclaimed && !want.isEmpty() {
		err = h.owner.claim(t)
	}
	switch {
	case h.owner == nil || want.isEmpty():
		changed, err = t.write(h.nftConn(), have)
	case errors.Is(err, errNotPersistent) || err == nil && want.misfits(have):
		changed, err = true, h.replaceOwned(t)
	case err == nil:
		changed, err = t.update(h.nftConn(), want, have)
	}
	if err != nil {
		if h.owner != nil { // the next Set must read the table
			delete(h.written, t.name())
		}
		return false, fmt.Errorf("write table %s: %w", t.name(), err)
	}
	if changed {
		h.log.Debug("firewall changed", "table", t.name())
	}
	return changed, nil
}

// openToHost removes the rules that drop the host's own traffic to and from mesh addresses.
func (h *Host) openToHost() error {
	conn := h.nftConn()
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	delete(h.written, table{family: t.Family}.name())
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

// removeTables deletes weft's tables.
func (h *Host) removeTables() error {
	clear(h.written)
	return h.deleteTables(func(string) bool { return true })
}

// deleteTables deletes those of weft's tables whose names match.
func (h *Host) deleteTables(match func(name string) bool) error {
	tables, err := h.nftConn().ListTables()
	if err != nil {
		return fmt.Errorf("list tables: %w", err)
	}
	var errs []error
	for _, t := range tables {
		if isOwnTable(t.Name) && match(t.Name) {
			errs = append(errs, h.deleteTable(t))
		}
	}
	return errors.Join(errs...)
}

// deleteTable succeeds if the table does not exist.
func (h *Host) deleteTable(t *nftables.Table) error {
	conn := h.nftConn()
	conn.DelTable(t)
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete table %s %s: %w", familyNames[t.Family], t.Name, err)
	}
	return nil
}
