package mesh

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"unicode"

	"weft/mesh/wire"
)

// purpose is what a session is for; the client decides.
type purpose uint8

const (
	purposeJoin  purpose = 1 // become or refresh a peer: swap records, sync oplogs, create the tunnel
	purposeSync  purpose = 2 // sync of oplogs, through the tunnel
	purposeCall  purpose = 3 // a request to the router, through the tunnel
	purposeProbe purpose = 4 // checks whether the instance with this boot nonce is still running

	purposeDatagrams purpose = 5 // tunnel packets over TCP, where UDP is blocked
)

func (p purpose) String() string {
	if names := []string{"", "join", "sync", "call", "probe", "datagrams"}; p > 0 && int(p) < len(names) {
		return names[p]
	}
	return fmt.Sprintf("purpose %d", uint8(p))
}

// hello is the first message of each side in a session; the server sends first. It does not know
// the purpose yet, and sends 0.
type hello struct {
	Proto      uint8          // protocol version of the session
	Purpose    purpose        // 0 from the server
	ProbeNonce uint64         // purposeProbe: the boot nonce to look for
	Observed   netip.AddrPort // the receiver's address as the sender sees it; zero: not known
	Record     []byte         // the sender's host record, signed; not verified by parseHello
	Genesis    []byte         // Genesis.MarshalBinary; empty: not known
	Ext        []wire.TLV
}

const (
	helloVersion = 1
	maxHello     = 2048 // bytes, for ReadMsg
)

// encode is version u8 = 1 | proto u8 | purpose u8 | probe nonce 8 | observed {family u8 (0: none),
// address, port 2} | length u16, record | length u16, genesis | extensions {type u8, length u8,
// value}… to the end.
func (h hello) encode() ([]byte, error) {
	buf := []byte{helloVersion, h.Proto, uint8(h.Purpose)}
	buf = binary.BigEndian.AppendUint64(buf, h.ProbeNonce)
	buf = wire.AppendAddrPort(buf, h.Observed)
	for _, f := range [][]byte{h.Record, h.Genesis} {
		if len(f) > maxRecord {
			return nil, fmt.Errorf("encode hello: field of %d bytes, more than %d", len(f), maxRecord)
		}
		buf = binary.BigEndian.AppendUint16(buf, uint16(len(f)))
		buf = append(buf, f...)
	}

	buf, err := wire.AppendTLVs(buf, h.Ext)
	if err == nil && len(buf) > maxHello {
		err = fmt.Errorf("%d bytes, more than %d", len(buf), maxHello)
	}
	if err != nil {
		return nil, fmt.Errorf("encode hello: %w", err)
	}
	return buf, nil
}

// parseHello decodes the output of encode. It copies record and genesis, and does not parse them.
// An unknown purpose is not an error here, so that admit can send a refusal that names it.
func parseHello(b []byte) (hello, error) {
	r := wire.NewReader(b, maxHello)
	r.Version(helloVersion)

	// The reader's errors are sticky, so all fields are read before End checks for one.
	h := hello{Proto: r.U8(), Purpose: purpose(r.U8()), ProbeNonce: r.U64(), Observed: r.AddrPort()}
	h.Record = append([]byte{}, r.Take(int(r.U16()))...)
	h.Genesis = append([]byte{}, r.Take(int(r.U16()))...)
	if len(h.Record) > maxRecord || len(h.Genesis) > maxRecord {
		r.Fail("record of %d bytes or founding of %d, more than %d", len(h.Record), len(h.Genesis), maxRecord)
	}
	h.Ext = r.TLVs(len(r.Rest))
	if err := r.End(); err != nil {
		return hello{}, fmt.Errorf("parse hello: %w", err)
	}
	return h, nil
}

// RefusalCode is the reason a host refuses a session.
type RefusalCode uint16

// Refusal codes. Unknown codes are preserved and reported by their text.
const (
	Accepted       RefusalCode = 0  // not a refusal
	RefusedClone   RefusalCode = 1  // the same identity runs elsewhere
	RefusedGenesis RefusalCode = 2  // the hosts belong to separate meshes
	RefusedRange   RefusalCode = 3  // the joining host requires a different address range
	RefusedSelf    RefusalCode = 4  // the caller is the host itself
	RefusedRecord  RefusalCode = 5  // the host record is invalid or does not match the session key
	RefusedPurpose RefusalCode = 6  // unknown purpose, or not served on this address
	RefusedNonce   RefusalCode = 7  // probe: this is a different instance of the host
	RefusedBusy    RefusalCode = 8  // a limit was reached: retry later
	RefusedEvicted RefusalCode = 9  // the identity was evicted, or its secret is not current
	RefusedFull    RefusalCode = 10 // the host has reached its limit of hosts
)

// Refusal is the response that each side sends after the hellos; the server sends first. Unless the
// code is Accepted, both sides report it as an error.
type Refusal struct {
	Code RefusalCode
	Text string // one printable line, at most 500 bytes
}

const (
	maxRefusal     = 512 // bytes, for ReadMsg
	maxRefusalText = 500
)

func (e *Refusal) Error() string {
	if e.Text == "" {
		return fmt.Sprintf("refused with code %d", e.Code)
	}
	return e.Text
}

// encode returns version u8 = 1 | code u16 | text. The text is reduced to one printable line of at most 500 bytes.
func (e Refusal) encode() []byte {
	b := binary.BigEndian.AppendUint16([]byte{helloVersion}, uint16(e.Code))
	return append(b, printableLine(e.Text)...)
}

// parseRefusal decodes the output of encode. It replaces characters that a terminal cannot show.
func parseRefusal(b []byte) (Refusal, error) {
	r := wire.NewReader(b, maxRefusal)
	r.Version(helloVersion)
	e := Refusal{Code: RefusalCode(r.U16())}
	if r.Err != nil {
		return Refusal{}, fmt.Errorf("parse verdict: %w", r.Err)
	}

	// In a notice, "; try: " introduces a command to run. A remote host must not be able to supply one.
	e.Text = strings.ReplaceAll(printableLine(string(r.Rest)), "; try: ", "; try ")
	return e, nil
}

// printableLine turns any text into one printable line of at most 500 bytes.
func printableLine(s string) string { return printable(s, maxRefusalText, ' ', '?') }

// printable replaces whitespace in s with space and unprintable characters with other. It truncates the result to
// maxBytes.
func printable(s string, maxBytes int, space, other rune) string {
	// Cutting the input first limits the work, since a character has at most four bytes.
	s = strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return space
		case r == unicode.ReplacementChar || !unicode.IsPrint(r):
			return other
		}
		return r
	}, s[:min(len(s), 4*maxBytes)])
	// The cut may have split a character.
	return strings.ToValidUTF8(s[:min(len(s), maxBytes)], "")
}
