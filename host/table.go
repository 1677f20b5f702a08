package host

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// table is a wanted nftables table.
type table struct {
	family nftables.TableFamily
	suffix string // the table is named weft-SUFFIX; empty: weft
	sets   []set
	chains []chain
	// objects are stateful objects that rules refer to. They are created with the table, and never compared.
	objects []nftables.NamedObj
}

// chain is a chain with its rules; hook nil: only reached by goto or jump.
type chain struct {
	name     string
	nat      bool // of type nat: sees only the first packet of each tracked connection
	route    bool // of type route: a packet whose addresses or mark it changes is routed again
	hook     *nftables.ChainHook
	priority nftables.ChainPriority
	rules    []rule
}

func (c chain) kernel(t *nftables.Table) *nftables.Chain {
	k := &nftables.Chain{Table: t, Name: c.name}
	if c.hook != nil {
		policy := nftables.ChainPolicyAccept
		k.Type, k.Hooknum, k.Priority, k.Policy = nftables.ChainTypeFilter, c.hook, &c.priority, &policy
		if c.nat {
			k.Type = nftables.ChainTypeNAT
		} else if c.route {
			k.Type = nftables.ChainTypeRoute
		}
	}
	return k
}

// tableName is the name of the two main tables, and the prefix of the others.
const tableName = "weft"

// isOwnTable reports whether a table belongs to weft.
func isOwnTable(name string) bool { return name == tableName || strings.HasPrefix(name, tableName+"-") }

var familyNames = map[nftables.TableFamily]string{nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6",
	nftables.TableFamilyINet: "inet", nftables.TableFamilyBridge: "bridge"}

// id identifies the table to the kernel.
func (t table) id() *nftables.Table {
	if t.suffix == "" {
		return &nftables.Table{Family: t.family, Name: tableName}
	}
	return &nftables.Table{Family: t.family, Name: tableName + "-" + t.suffix}
}

func (t table) name() string { return familyNames[t.family] + " " + t.id().Name }

// kernelTable is a table as the kernel has it, in a form to compare.
type kernelTable struct {
	chains map[string]kernelChain
	sets   map[string]kernelSet
}

type kernelChain struct {
	base  string   // baseOf
	rules []string // ruleKey of each
}

type kernelSet struct {
	def      string // defOf
	elements map[string]element
}

// kernel is the table as the kernel has it once it is written.
func (t table) kernel() kernelTable {
	k := kernelTable{map[string]kernelChain{}, map[string]kernelSet{}}
	for _, c := range t.chains {
		kc := kernelChain{base: baseOf(c.kernel(nil))}
		for _, r := range c.rules {
			kc.rules = append(kc.rules, ruleKey(t.family, r.exprs))
		}
		k.chains[c.name] = kc
	}
	for _, s := range t.sets {
		k.sets[s.name] = kernelSet{defOf(s.kernel(nil)), s.elements}
	}
	return k
}

func (k kernelTable) isEmpty() bool { return len(k.chains)+len(k.sets) == 0 }

var digestSeed = maphash.MakeSeed()

// digest summarizes a table. It has a sum of hashes for each set, by name, and one for the chains, under "". Adding
// or deleting an element changes its set's sum by the element's hash, so partial updates can maintain a digest.
type digest map[string]uint64

// change updates d for a change of some parts of its table.
func (d digest) change(from, to digest) {
	for part, sum := range to {
		d[part] += sum
	}
	for part, sum := range from {
		if d[part] -= sum; d[part] == 0 {
			delete(d, part)
		}
	}
}

// digest returns the digest of k, a state of t or of some of its sets. The elements of dynamic sets do not count.
func (t table) digest(k kernelTable) digest {
	d := digest{}
	hash := func(s string) uint64 { return maphash.String(digestSeed, s) }
	for name, c := range k.chains {
		d[""] += hash(name + " " + c.base + " " + strings.Join(c.rules, " "))
	}
	dynamic := map[string]bool{}
	for _, s := range t.sets {
		dynamic[s.name] = s.dynamic
	}
	for name, s := range k.sets {
		sum := hash(s.def)
		if !dynamic[name] {
			for key := range s.elements {
				sum += hash(key)
			}
		}
		d[name] = sum
	}
	return d
}

// read returns what the kernel has in t's place; it is empty if there is no such table.
func (t table) read(conn *nftables.Conn) (kernelTable, error) { return t.readExcept(conn, nil) }

// readExcept is read, but takes some sets from known, because listing a large set is slow.
func (t table) readExcept(conn *nftables.Conn, known map[string]kernelSet) (kernelTable, error) {
	id, family := t.id(), t.family
	k := kernelTable{map[string]kernelChain{}, map[string]kernelSet{}}
	if _, err := conn.ListTableOfFamily(id.Name, family); errors.Is(err, unix.ENOENT) {
		return k, nil
	}
	chains, err := readChains(conn, func(c *nftables.Chain) bool {
		return c.Table.Name == id.Name && c.Table.Family == family
	})
	if err != nil {
		return k, err
	}
	for _, c := range chains {
		kc := kernelChain{base: baseOf(c.Chain)}
		for _, r := range c.rules {
			kc.rules = append(kc.rules, ruleKey(family, r.Exprs))
		}
		k.chains[c.Name] = kc
	}
	sets, err := conn.GetSets(id)
	if err != nil {
		return k, fmt.Errorf("list sets: %w", err)
	}
	for _, s := range sets {
		if s.Anonymous {
			continue // part of a rule that is not ours
		}
		if s.Dynamic {
			k.sets[s.Name] = kernelSet{def: defOf(s)}
			continue
		}
		if same, ok := known[s.Name]; ok {
			k.sets[s.Name] = same
			continue
		}
		es, err := conn.GetSetElements(s)
		if err != nil {
			return k, fmt.Errorf("list elements of set %s: %w", s.Name, err)
		}
		k.sets[s.Name] = kernelSet{defOf(s), whole(es)}
	}
	return k, nil
}

// whole groups the start and end of each single-field interval, which must be added and deleted together: the
// kernel treats an insertion at a leftover end as an overlap.
func whole(es []nftables.SetElement) map[string]element {
	size := 1
	if slices.ContainsFunc(es, func(e nftables.SetElement) bool { return e.IntervalEnd }) {
		size = 2
		slices.SortFunc(es, func(a, b nftables.SetElement) int { // neighbours share a key
			return cmp.Or(bytes.Compare(a.Key, b.Key), boolInt(b.IntervalEnd)-boolInt(a.IntervalEnd))
		})
	}
	out := make(map[string]element, len(es))
	for e := range slices.Chunk(es, size) {
		out[keyOf(e)] = e
	}
	return out
}

// elementsPerMessage keeps a message's list of elements below the 64 KiB that a
// netlink attribute can hold. It is even, for intervals.
const elementsPerMessage = 200

// write reconciles a table without an owner in one atomic transaction, and reports whether anything changed. A table
// without chains and sets is deleted.
func (t table) write(conn *nftables.Conn, have kernelTable) (changed bool, err error) {
	want := t.kernel()
	if want.misfits(have) {
		conn.DelTable(t.id())
		if have = (kernelTable{}); want.isEmpty() {
			return true, conn.Flush()
		}
	}
	if have.isEmpty() && !want.isEmpty() {
		conn.AddTable(t.id())
	}
	return t.update(conn, want, have)
}

// update is write for a table that exists, and whose chains and sets are of the right kinds. want is t.kernel().
//
// Set elements are updated individually. Recreating a set would drop packets, because the kernel (pipapo) fills it
// only after switching to the new rules.
func (t table) update(conn *nftables.Conn, want, have kernelTable) (changed bool, err error) {
	in := t.id()
	if have.isEmpty() {
		for _, o := range t.objects {
			o.Table = in
			conn.AddObj(&o)
		}
	}
	var errs []error
	for _, s := range t.sets {
		was, exists := have.sets[s.name]
		if !exists {
			errs = append(errs, addSet(conn, s.kernel(in)))
		}
		gone, more := missing(was.elements, s.elements), missing(s.elements, was.elements)
		for part := range slices.Chunk(gone, elementsPerMessage) {
			errs = append(errs, conn.SetDeleteElements(s.kernel(in), part))
		}
		for part := range slices.Chunk(more, elementsPerMessage) {
			errs = append(errs, conn.SetAddElements(s.kernel(in), part))
		}
		changed = changed || !exists || len(gone)+len(more) > 0
	}
	for _, c := range t.chains { // all before any rule: rules name chains
		if _, exists := have.chains[c.name]; !exists {
			conn.AddChain(c.kernel(in))
			changed = true
		}
	}
	for _, c := range t.chains {
		if !slices.Equal(have.chains[c.name].rules, want.chains[c.name].rules) {
			c.fill(conn, in)
			changed = true
		}
	}
	changed = want.deleteOthers(conn, in, have) || changed
	if err := errors.Join(errs...); err != nil || !changed {
		return false, err
	}
	return true, conn.Flush()
}

// deleteOthers deletes the chains and sets of have that are not in want, and reports whether there are any.
func (want kernelTable) deleteOthers(conn *nftables.Conn, in *nftables.Table, have kernelTable) (found bool) {
	var chains []*nftables.Chain
	for name := range have.chains {
		if _, ok := want.chains[name]; !ok {
			chains = append(chains, &nftables.Chain{Table: in, Name: name})
		}
	}
	for _, c := range chains { // first, because rules refer to sets and chains
		conn.FlushChain(c)
	}
	for name := range have.sets {
		if _, ok := want.sets[name]; !ok {
			conn.DelSet(&nftables.Set{Table: in, Name: name})
			found = true
		}
	}
	for _, c := range chains {
		conn.DelChain(c)
	}
	return found || len(chains) > 0
}

// misfits reports whether have must be deleted as a whole: it is not wanted, or a chain or set is of another kind.
func (want kernelTable) misfits(have kernelTable) bool {
	for name, c := range have.chains {
		if w, ok := want.chains[name]; ok && w.base != c.base {
			return true
		}
	}
	for name, s := range have.sets {
		if w, ok := want.sets[name]; ok && w.def != s.def {
			return true
		}
	}
	return want.isEmpty() && !have.isEmpty()
}

// missing are the parts of the elements of a that b lacks, in order: nft(8) lists them in the order
// in which they came.
func missing(a, b map[string]element) (out []nftables.SetElement) {
	var keys []string
	for key := range a {
		if _, ok := b[key]; !ok {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	for _, key := range keys {
		out = append(out, a[key]...)
	}
	return out
}

// fill replaces the chain's rules.
func (c chain) fill(conn *nftables.Conn, in *nftables.Table) {
	conn.FlushChain(c.kernel(in))
	for _, r := range c.rules {
		k := &nftables.Rule{Table: in, Chain: c.kernel(in), Exprs: r.exprs}
		if r.comment != "" {
			k.UserData = userdata.AppendString(nil, userdata.TypeComment, r.comment)
		}
		conn.AddRule(k)
	}
}

func baseOf(c *nftables.Chain) string {
	if c.Hooknum == nil {
		return ""
	}
	return fmt.Sprintf("type %s hook %d priority %d policy %d", c.Type, *c.Hooknum, *c.Priority, *c.Policy)
}

func defOf(s *nftables.Set) string {
	return fmt.Sprintf("type %x length %d interval %t", s.KeyType.GetNFTMagic(), s.KeyType.Bytes, s.Interval)
}

// ruleKey is equal for rules that do the same: the expressions as they go over
// netlink, without what counters have counted, the numbers that sets have inside a transaction, and
// what the library writes but does not read.
func ruleKey(family nftables.TableFamily, exprs []expr.Any) string {
	var b bytes.Buffer
	for _, e := range exprs {
		switch x := e.(type) {
		case *expr.Rt, *expr.Byteorder:
			continue
		case *expr.Counter:
			e = &expr.Counter{}
		case *expr.Lookup:
			y := *x
			y.SetID = 0
			e = &y
		case *expr.Dynset:
			y := *x
			y.SetID = 0
			e = &y
		case *expr.NAT: // the kernel completes ranges, and flags that a port is given
			y := *x
			y.RegAddrMax, y.RegProtoMax = cmp.Or(y.RegAddrMax, y.RegAddrMin), cmp.Or(y.RegProtoMax, y.RegProtoMin)
			y.Specified = y.RegProtoMin != 0
			e = &y
		}
		raw, err := expr.Marshal(byte(family), e)
		if err != nil {
			raw = fmt.Appendf(nil, "?%v", err)
		}
		b.Write(raw)
	}
	return hex.EncodeToString(b.Bytes())
}
