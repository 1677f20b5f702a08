package dns

import (
	"errors"
	"fmt"
	"strings"

	miekg "github.com/miekg/dns"
)

// DefaultDomain is the default DNS zone of the mesh.
const DefaultDomain = "weft.local."

// SecondDomain returns an additional zone that serves the same names as domain, or "". Many resolvers reserve
// ".local" for multicast DNS (RFC 6762), so such a domain is mirrored under ".internal", which is reserved
// for private use.
func SecondDomain(domain string) string {
	domain = "." + miekg.CanonicalName(domain)
	if !strings.HasSuffix(domain, ".local.") {
		return ""
	}
	return "weft.internal."
}

const (
	maxLabel = 63
	maxName  = 253 // RFC 1035: 255 bytes on the wire
	// maxDomain leaves room for labels in front of the domain.
	maxDomain = 190
)

// ParseName validates a name for registration and returns it fully qualified, in lower case and with the
// trailing dot. A single label is placed in the domain; a longer name must end in it. Labels have 1 to 63
// letters, digits, hyphens and underscores (which Docker allows), and cannot begin or end with a hyphen.
func ParseName(name, domain string) (fqdn string, err error) {
	domain = miekg.CanonicalName(domain)
	host := strings.TrimSuffix(strings.ToLower(name), ".")
	if host == "" {
		return "", fmt.Errorf("name %q: empty", name)
	}

	full := host + "."
	switch {
	case full == domain:
		return "", fmt.Errorf("name %q: is the domain itself", name)
	case strings.HasSuffix(full, "."+domain):
	case strings.Contains(host, "."):
		return "", fmt.Errorf("name %q: outside the domain; names must end in .%s",
			name, strings.TrimSuffix(domain, "."))
	default:
		// The name is a single label.
		full += domain
	}

	if err := checkLabels(full); err != nil {
		return "", fmt.Errorf("name %q: %w", name, err)
	}
	return full, nil
}

// ParsePattern is like [ParseName] but also accepts a wildcard: "*." followed by a name or the domain.
func ParsePattern(name, domain string) (fqdn string, err error) {
	rest, star := strings.CutPrefix(name, "*.")
	switch {
	case !star:
		return ParseName(name, domain)
	case miekg.CanonicalName(rest) == miekg.CanonicalName(domain):
		return "*." + miekg.CanonicalName(domain), nil
	}

	if fqdn, err = ParseName(rest, domain); err != nil {
		return "", err
	}
	return "*." + fqdn, nil
}

// ParseDomain validates a mesh domain and returns it in lower case with the trailing dot.
func ParseDomain(domain string) (fqdn string, err error) {
	return validFQDN("domain", domain, maxDomain)
}

// ParseTarget validates a CNAME or SRV target in any domain and returns it in lower case with the trailing
// dot.
func ParseTarget(name string) (fqdn string, err error) { return validFQDN("target", name, maxName+1) }

// validFQDN returns a name in canonical form, if it has valid labels and at most maxLen characters. kind says in an
// error what the name is for.
func validFQDN(kind, name string, maxLen int) (fqdn string, err error) {
	full := miekg.CanonicalName(name)
	switch {
	case full == ".":
		err = errors.New("empty")
	case len(full) > maxLen:
		err = fmt.Errorf("longer than %d characters", maxLen)
	default:
		err = checkLabels(full)
	}
	if err != nil {
		return "", fmt.Errorf("%s %q: %w", kind, name, err)
	}
	return full, nil
}

// checkLabels checks the length and the characters of a fully qualified name in lower case.
func checkLabels(full string) error {
	host := strings.TrimSuffix(full, ".")
	if len(host) > maxName {
		return fmt.Errorf("longer than %d characters", maxName)
	}

	for label := range strings.SplitSeq(host, ".") {
		switch {
		case label == "":
			return fmt.Errorf("has an empty label")
		case len(label) > maxLabel:
			return fmt.Errorf("label %q is longer than %d characters", label, maxLabel)
		case label[0] == '-' || label[len(label)-1] == '-':
			return fmt.Errorf("label %q begins or ends with a hyphen", label)
		}

		for _, c := range label {
			isLetter := 'a' <= c && c <= 'z'
			isDigit := '0' <= c && c <= '9'
			if !isLetter && !isDigit && c != '-' && c != '_' {
				return fmt.Errorf("label %q contains %q; use only letters, digits, hyphens and underscores",
					label, c)
			}
		}
	}
	return nil
}
