// Package accessrule parses the access rules of a container, and compiles them to the address and port sets of the
// firewall. It is pure: it performs no I/O, and the caller resolves names.
//
// Rules are separated by commas, and each has the form
//
//	SOURCE[:PORT[-PORT]][/tcp|/udp]
//
// SOURCE is NAME[.NETWORK], an IPv4 address or network, "published" or "*". Letter case and spaces around the parts
// are ignored. Ports are TCP unless the rule says otherwise, and a bare source may use every port and protocol.
package accessrule

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"weft/dns/directory"
	"weft/internal/textinput"
)

// Published is the source that stands for the ports that `weft expose` publishes, on any host.
const Published = "published"

// Limits of the rules of one container.
const (
	MaxRules  = 4096
	MaxLength = 128 << 10 // bytes
)

// IP protocol numbers.
const (
	TCP = 6
	UDP = 17
)

// Rule allows a source to use a range of ports.
type Rule struct {
	Text string // as written, without spaces and in lower case
	// Exactly one of Name and Net is set. Name is Published, or fully qualified unless it may be NAME.NETWORK.
	Name string
	Net  netip.Prefix
	Ports
}

// Ports is a range of ports of one protocol. The zero value means all ports of all protocols.
type Ports struct {
	Proto       uint8
	First, Last uint16
}

// Contains reports whether p includes a port.
func (p Ports) Contains(proto uint8, port uint16) bool {
	inRange := p.Proto == proto && p.First <= port && port <= p.Last
	return p.Proto == 0 || inRange
}

// Rules are the rules of one container. Whatever they do not allow is denied.
type Rules []Rule

// Resolver returns the addresses that have a Rule.Name.
type Resolver func(name string) []netip.Addr

// Match returns the first rule that allows a connection.
func (rs Rules) Match(resolve Resolver, source netip.Addr, proto uint8, port uint16) (Rule, bool) {
	for _, r := range rs {
		if !r.Contains(proto, port) {
			continue
		}
		byName := r.Name != "" && slices.Contains(resolve(r.Name), source)
		if byName || r.Net.Contains(source) {
			return r, true
		}
	}
	return Rule{}, false
}

// Parse parses a list of rules. domain is the mesh domain, without a trailing dot. If any rule is malformed, it
// returns none. An empty list is valid.
func Parse(text, domain string) (Rules, error) {
	if len(text) > MaxLength {
		return nil, fmt.Errorf("the rules are longer than %d bytes", MaxLength)
	}

	var rules Rules
	for item := range strings.SplitSeq(textinput.Value(text), ",") {
		item = strings.TrimSpace(item)
		if item == "" {
			continue
		}
		if len(rules) == MaxRules {
			return nil, fmt.Errorf("there are more than %d rules", MaxRules)
		}

		r, err := parseRule(strings.ToLower(item), domain)
		if err != nil {
			return nil, fmt.Errorf("rule %.80q: %w", item, err)
		}
		rules = append(rules, r)
	}
	return rules, nil
}

// parseRule parses one rule in lower case.
func parseRule(text, domain string) (rule Rule, err error) {
	rule.Text = strings.Join(strings.Fields(text), "")
	text, proto := cutProto(text)
	source, ports, hasPorts := strings.Cut(text, ":")

	switch {
	case strings.Contains(ports, ":"):
		return rule, errors.New("more than one colon; separate rules with commas, and use only IPv4 addresses")
	case hasPorts:
		if rule.Ports, err = parsePorts(ports, proto); err != nil {
			return rule, err
		}
	case proto != 0:
		// SOURCE/udp, without ports, allows all ports of that protocol.
		rule.Ports = Ports{proto, 0, math.MaxUint16}
	}

	rule.Name, rule.Net, err = parseSource(strings.TrimSpace(source), domain)
	return rule, err
}

// cutProto removes a final /tcp or /udp. The protocol is 0 if there is none.
func cutProto(text string) (rest string, proto uint8) {
	if i := strings.LastIndexByte(text, '/'); i >= 0 {
		switch strings.TrimSpace(text[i+1:]) {
		case "tcp":
			return text[:i], TCP
		case "udp":
			return text[:i], UDP
		}
	}
	return text, 0
}

// ParsePort parses PORT[/tcp|/udp].
func ParsePort(text string) (proto uint8, port uint16, err error) {
	p, err := parsePorts(cutProto(strings.ToLower(text)))
	if err == nil && p.First != p.Last {
		err = errors.New("expected one port, not a range")
	}
	return p.Proto, p.First, err
}

// parsePorts parses PORT[-PORT], from which cutProto has removed the protocol. The default protocol is TCP.
func parsePorts(text string, proto uint8) (Ports, error) {
	if proto == 0 {
		proto = TCP
	}
	if strings.Contains(text, "/") {
		return Ports{}, errors.New("the protocol must be tcp or udp")
	}

	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	first, err1 := strconv.ParseUint(strings.TrimSpace(from), 10, 16)
	last, err2 := strconv.ParseUint(strings.TrimSpace(to), 10, 16)
	switch {
	case err1 != nil || err2 != nil || first == 0:
		return Ports{}, errors.New("expected a port from 1 to 65535, or a range such as 8000-8099")
	case first > last:
		return Ports{}, errors.New("the port range ends before it begins")
	}
	return Ports{proto, uint16(first), uint16(last)}, nil
}

// parseSource returns Rule.Name or Rule.Net for the source of a rule.
func parseSource(text, domain string) (name string, net netip.Prefix, err error) {
	switch {
	case text == "*":
		return "", netip.PrefixFrom(netip.IPv4Unspecified(), 0), nil
	case text == Published:
		return Published, net, nil
	case strings.Trim(text, "0123456789- ") == "": // as in "api:80,443"
		return "", net, errors.New("the source is missing; write NAME:PORT, or *:PORT for every source")
	case strings.Contains(text, "/") || strings.Trim(text, "0123456789. ") == "":
		net, err = parseNet(text)
		return "", net, err
	case len(text) > maxName:
		return "", net, fmt.Errorf("the name is longer than %d characters", maxName)
	}

	// A name that may be NAME.NETWORK stays as it is written. Qualify then only validates it.
	if name, err = directory.Qualify(text, domain); err == nil && !directory.IsLiteral(text, domain) {
		name = text
	}
	return name, net, err
}

const maxName = 254 // RFC 1035, with the trailing dot

// parseNet parses an IPv4 address or network.
func parseNet(text string) (netip.Prefix, error) {
	addr, bits, hasBits := strings.Cut(text, "/")
	if !hasBits {
		bits = "32"
	}

	p, err := netip.ParsePrefix(strings.TrimSpace(addr) + "/" + strings.TrimSpace(bits))
	switch {
	case err != nil:
		return p, errors.New("expected a name, an IPv4 address or a network such as 10.32.1.0/24, " +
			"and no protocol but tcp or udp")
	case p != p.Masked(): // `weft ps` prints addresses in this form, so it may not mean the whole network
		return p, fmt.Errorf("write %v for the address, or %v for its network", p.Addr(), p.Masked())
	}
	return p, nil
}
