// Package flowcache is the fast path for container traffic: two eBPF programs for tc, which repeat the kernel's
// recent forwarding decisions. It holds no policy and attaches nothing; package host does both.
//
// A TCP or UDP flow over IPv4 is cached in three steps:
//
//  1. The ingress program finds no entry for a packet. It claims one, gives the packet the entry's random ticket,
//     and leaves it to the bridge, the routes and the firewall.
//  2. The firewall sets [Mark] on the packet if it accepts it without conntrack.
//  3. The egress program sees the mark and the ticket, and completes the entry with the packet's interface,
//     Ethernet header and size.
//
// Until the entry expires, the ingress program redirects the flow's packets to that interface, if they arrive on the
// same interface with the same MAC addresses and are no larger. Without the mark it never redirects anything. A
// larger packet takes the normal path, so that the kernel keeps generating the MTU errors.
//
// A SYN, FIN or RST is never redirected. An accepted SYN completes its entry with the size [MinMTU] instead of
// its own, so that the small packets of a short connection are redirected from the first.
//
// An entry is valid only in the epoch in which it was claimed, and a flush begins the next epoch with one system call.
// So neither removing access nor starting a container waits for entries to expire. Because the claim precedes the
// firewall, a packet that was accepted just before a change cannot revive its flow.
//
// Each CPU has its own table, so the programs need no locks and never read a partial entry. A flow has one possible
// entry in it. While another flow is using that, it takes the normal path.
//
// Tracked flows are not cached, because conntrack, NAT and access rules must see every packet. A cached packet
// can overtake an uncached one, as it can with kernel WireGuard. The programs are eBPF assembly in Go, so that
// building weft needs no C compiler.
//
// The kernel keeps attached programs and their tables after this process exits. A Cache starts no goroutines.
package flowcache

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
)

// Mark is the packet mark by which the firewall allows a flow to be cached. It avoids the bits that kube-proxy,
// Calico, Cilium and Tailscale test.
const Mark = 0x30b7

// MinMTU is the size in bytes that every path must carry, if its interfaces have the programs. It is the smallest
// path MTU of a mesh, and the datagram size that every IPv4 host must accept (RFC 791).
const MinMTU = 576

// clockLag is how far the programs' clock, which is cheap to read, may be behind.
const clockLag = 10 * time.Millisecond

// tableBits is the binary logarithm of the number of entries per CPU.
const tableBits = 12

// Link is a kind of interface. Its value is the length of the link-layer header.
type Link int16

// The kinds of interface.
const (
	Tunnel Link = 0
	Veth   Link = 14
)

// Cache is a set of loaded programs that share their tables. It is not safe for concurrent use.
type Cache struct {
	maxAge             time.Duration
	entryMap, epochMap *ebpf.Map
	epoch              uint32 // the only value in epochMap; entries of other epochs are void
	ingress, egress    map[Link]*ebpf.Program
}

// Load loads the programs into the kernel, which requires Linux 5.13 and CAP_SYS_ADMIN. They repeat a decision
// for at most maxAge.
func Load(maxAge time.Duration) (_ *Cache, err error) {
	cache := &Cache{maxAge: maxAge, ingress: map[Link]*ebpf.Program{}, egress: map[Link]*ebpf.Program{}}
	defer func() {
		if err != nil {
			err = errors.Join(err, cache.Close())
		}
	}()

	// Each CPU has its own table of flows, but all share the one epoch that Flush advances.
	if cache.entryMap, err = newArray("weft_flows", ebpf.PerCPUArray, entrySize, 1<<tableBits); err != nil {
		return nil, err
	}
	if cache.epochMap, err = newArray("weft_epoch", ebpf.Array, 4, 1); err != nil {
		return nil, err
	}

	// The header offsets are compiled in, so each kind of interface needs its own pair of programs.
	for _, link := range []Link{Veth, Tunnel} {
		if cache.ingress[link], err = newProgram("weft_ingress", cache.ingressProgram(link)); err != nil {
			return nil, err
		}
		if cache.egress[link], err = newProgram("weft_egress", cache.egressProgram(link)); err != nil {
			return nil, err
		}
	}
	return cache, nil
}

func newArray(name string, kind ebpf.MapType, valueSize, length uint32) (*ebpf.Map, error) {
	m, err := ebpf.NewMap(&ebpf.MapSpec{Name: name, Type: kind, KeySize: 4, ValueSize: valueSize, MaxEntries: length})
	if err != nil {
		return nil, fmt.Errorf("create eBPF map %s: %w", name, withoutAdvice(err))
	}
	return m, nil
}

func newProgram(name string, code asm.Instructions) (*ebpf.Program, error) {
	p, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: name, Type: ebpf.SchedCLS, Instructions: code})
	if err != nil {
		return nil, fmt.Errorf("load eBPF program %s: %w", name, withoutAdvice(err))
	}
	return p, nil
}

// withoutAdvice removes the library's advice to programmers from a permission error.
func withoutAdvice(err error) error {
	if errors.Is(err, syscall.EPERM) {
		return syscall.EPERM
	}
	return err
}

// Programs returns the file descriptors of the programs for a kind of interface, which are valid until Close. They
// must be attached in direct-action mode, and only for untagged IPv4.
func (c *Cache) Programs(l Link) (ingress, egress int) { return c.ingress[l].FD(), c.egress[l].FD() }

// Flush voids all entries, in constant time. That includes those of packets that are now passing the firewall, so
// no decision from before the call is repeated after it.
func (c *Cache) Flush() error {
	c.epoch++
	if err := c.epochMap.Put(uint32(0), c.epoch); err != nil {
		return fmt.Errorf("flush the flow cache: %w", err)
	}
	return nil
}

// Close releases the file descriptors. Attached programs keep running.
func (c *Cache) Close() error {
	return errors.Join(c.entryMap.Close(), c.epochMap.Close(),
		c.ingress[Veth].Close(), c.egress[Veth].Close(), c.ingress[Tunnel].Close(), c.egress[Tunnel].Close())
}
