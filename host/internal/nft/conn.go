package nft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// NewConn returns an nftables client that opens a socket per request, in the calling thread's network namespace.
func NewConn() *nftables.Conn {
	c, _ := nftables.New(nftables.WithSockOptions(GrowBuffers)) // only a lasting one can fail
	return c
}

// GrowBuffers prepares a socket for large tables. A transaction goes out as one message, which must fit the send
// buffer, and its replies must fit the other one.
//
// For each datagram of a dump, the kernel walks a set from its start. It makes them as large as the largest buffer
// that the socket has received into, up to 32 KiB, and the library's buffer has only 4 KiB.
func GrowBuffers(c *netlink.Conn) error {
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

// ListedChain is a chain with its rules.
type ListedChain struct {
	*nftables.Chain
	Rules []*nftables.Rule
}

// ReadChains reads the chains that are wanted, of all tables.
func ReadChains(conn *nftables.Conn, wanted func(*nftables.Chain) bool) (out []ListedChain, err error) {
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}
	for _, c := range chains {
		if !wanted(c) {
			continue
		}
		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			return nil, fmt.Errorf("list rules of chain %s: %w", c.Name, err)
		}
		out = append(out, ListedChain{c, rules})
	}
	return out, nil
}

// Generation returns the nftables ruleset generation, which each transaction increments.
func Generation() (uint32, error) {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETGEN, 0)
	req.AddData(&nl.Nfgenmsg{})
	answer, err := req.Execute(unix.NETLINK_NETFILTER, 0)
	if err == nil && len(answer) == 1 {
		if id, ok := GenerationOf(answer[0]); ok {
			return id, nil
		}
	}
	return 0, errNoGeneration(err)
}

// Generation is like the function, but uses the owner's socket if there is one. Closing any netfilter socket after a
// transaction that deleted something waits for an RCU grace period, and blocks other programs' transactions meanwhile.
func (w *Writer) Generation() (uint32, error) {
	if w.owner == nil {
		return Generation()
	}
	_, _ = w.owner.drain() // see Conn
	answer, err := w.owner.socket.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETGEN, Flags: netlink.Request},
		Data:   new(nl.Nfgenmsg).Serialize(),
	})
	if err == nil && len(answer) == 1 {
		if id, ok := GenerationOf(answer[0].Data); ok {
			return id, nil
		}
	}
	return 0, errNoGeneration(err)
}

func errNoGeneration(cause error) error {
	return fmt.Errorf("read the nftables generation: %w", errors.Join(cause, errors.New("no answer")))
}

// GenerationOf reads NFTA_GEN_ID, the first attribute after a header of 4 bytes.
func GenerationOf(data []byte) (uint32, bool) {
	if len(data) < 12 || binary.NativeEndian.Uint16(data[6:]) != unix.NFTA_GEN_ID {
		return 0, false
	}
	return binary.BigEndian.Uint32(data[8:]), true
}
