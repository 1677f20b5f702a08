package host

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// newNft returns an nftables client that opens a socket per request, in the calling thread's network namespace.
func newNft() *nftables.Conn {
	// A transaction goes out as one message, which must fit the send buffer;
	// its answers must fit the other one.
	var opt nftables.SockOption = growBuffers
	c, _ := nftables.New(nftables.WithSockOptions(opt)) // only a lasting one can fail
	return c
}

// growBuffers is generic only to leave the library's netlink package unnamed.
func growBuffers[C interface {
	SetReadBuffer(int) error
	SetWriteBuffer(int) error
}](c C) error {
	return errors.Join(c.SetReadBuffer(8<<20), c.SetWriteBuffer(8<<20))
}

// tables returns weft's tables in the order in which they are written. That of an unused feature is empty.
func (c *Config) tables(free []dnsListener) []table {
	return append(policyTables(c.Policy),
		c.withClients(c.inetTable(free), free),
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
	return errors.Join(errs...)
}

func (h *Host) setTable(t table) error {
	conn := newNft()
	have, err := t.read(conn)
	if err != nil {
		return fmt.Errorf("read table %s: %w", t.name(), err)
	}
	_, err = h.writeTable(conn, t, have)
	return err
}

func (h *Host) writeTable(conn *nftables.Conn, t table, have kernelTable) (changed bool, err error) {
	changed, err = t.write(conn, have)
	if err != nil {
		return false, fmt.Errorf("write table %s: %w", t.name(), err)
	}
	if changed {
		h.log.Debug("firewall changed", "table", t.name())
	}
	return changed, nil
}

// openToHost removes the rules that drop the host's own traffic to and from mesh addresses.
func openToHost() error {
	conn := newNft()
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	for _, name := range []string{"input", "output"} { // the latter for tables of older releases
		rules, err := conn.GetRules(t, &nftables.Chain{Name: name, Table: t})
		if err != nil {
			return fmt.Errorf("list rules of chain %s: %w", name, err)
		}
		for _, r := range rules {
			if !slices.ContainsFunc(r.Exprs, isOfMesh) {
				continue
			}
			if err := conn.DelRule(r); err != nil {
				return err
			}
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
func removeTables() error {
	tables, err := newNft().ListTables()
	if err != nil {
		return fmt.Errorf("list tables: %w", err)
	}
	var errs []error
	for _, t := range tables {
		if !isOwnTable(t.Name) {
			continue
		}
		conn := newNft()
		conn.DelTable(t)
		if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("delete table %s %s: %w", familyNames[t.Family], t.Name, err))
		}
	}
	return errors.Join(errs...)
}
