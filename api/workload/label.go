package workload

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The labels that weft reads. Package attach gives them their meaning, and docs/labels.md describes their values.
const (
	// LabelAllow lists the sources and ports from which a container accepts mesh connections.
	LabelAllow = "weft.allow"
	LabelAudit = "weft.audit"

	// LabelBalance makes a container a replica of names that resolve to a virtual IP: NAME[,NAME…].
	LabelBalance = "weft.balance"
	// LabelAffinity, with the value "client", keeps each client of those names on one replica.
	LabelAffinity = "weft.balance.affinity"

	// LabelCopy marks a Compose service as a replica, or as having state. Package copies gives it its meaning.
	LabelCopy = "weft.copy"
	// LabelExit, with the value ExitBypass, admits a container that is on the network of an exit node without using it.
	LabelExit = "weft.exit"

	// LabelCatalog, with the value "labels", lets a workload read Traefik labels from the catalog.
	LabelCatalog = "weft.catalog"
	// labelImageTitle has the same effect with the value "Traefik", which Traefik's image sets.
	labelImageTitle = "org.opencontainers.image.title"

	// LabelService declares a container's services: SERVICE[/PROTO][=PORT],…, where SERVICE is an RFC 6335 name.
	LabelService = "weft.service"
	// LabelPort is the default PORT of those services. Without it, they have the lowest exposed port.
	LabelPort = "weft.port"
	// LabelText is a TXT record; weft.txt.KEY=VALUE yields KEY=VALUE.
	LabelText = "weft.txt"

	// LabelWithoutDNS, with the value "true", keeps a container on a weft network from registering and
	// resolving mesh names. The API proxy sets it for `weft launch --without-dns`.
	LabelWithoutDNS = "weft.without-dns"
	// LabelHostname marks a container whose hostname the API proxy derived from its Docker name. Its value is that
	// hostname, because images committed from the container inherit the label.
	LabelHostname = "weft.hostname"
)

// ExitBypass is the only value of LabelExit.
const ExitBypass = "bypass"

// PublishedPorts is a key that the netavark plugin adds to Request.Labels. It lists the ports that Podman publishes
// through a bridge on other addresses than loopback, as in "80/tcp 53/udp". A field would make the request fail while
// the router is older than the plugin.
const PublishedPorts = "podman.published"

// The values of LabelCopy.
const (
	CopyPrimary = "primary"
	CopyReplica = "replica"
)

// CopyRole returns the value of LabelCopy, or "" if that is missing or invalid.
func CopyRole(labels map[string]string) string {
	if role := labels[LabelCopy]; role == CopyPrimary || role == CopyReplica {
		return role
	}
	return ""
}

// ReadsTraefikLabels reports whether a workload with these labels may read the Traefik labels of others.
func ReadsTraefikLabels(labels map[string]string) bool {
	return labels[LabelCatalog] == "labels" || labels[labelImageTitle] == "Traefik"
}

type label struct {
	name         string
	undocumented bool // weft sets it itself, so messages do not list it
}

// labels lists every label. Other keys that start with "weft." are reported as unknown.
var labels = []label{
	{name: LabelAllow},
	{name: LabelAudit},
	{name: LabelBalance},
	{name: LabelAffinity},
	{name: LabelCatalog},
	{name: LabelCopy},
	{name: LabelExit},
	{name: LabelService},
	{name: LabelPort},
	{name: LabelText},
	{name: LabelWithoutDNS},
	{name: LabelHostname, undocumented: true},
}

// maxKeyLength is the length of a label key that is compared and shown, in bytes.
const maxKeyLength = 80

// IsAllowLabel reports whether a label holds access rules. It disregards letter case and surrounding spaces,
// because ignoring such a label would leave the workload open.
func IsAllowLabel(key string) bool { return strings.EqualFold(strings.TrimSpace(key), LabelAllow) }

// MeansAllow reports whether a label is LabelAllow, or a misspelling of it.
func MeansAllow(key string) bool { return similarLabel(key) == LabelAllow }

func isOwnLabel(key string) bool {
	return slices.ContainsFunc(labels, func(l label) bool { return l.name == key }) ||
		IsAllowLabel(key) || strings.HasPrefix(key, LabelText+".")
}

// IsLabel reports whether weft reads or publishes a label.
func IsLabel(key string) bool {
	return isOwnLabel(key) || key == labelImageTitle ||
		strings.HasPrefix(key, "traefik.") || strings.HasPrefix(key, "com.docker.compose.")
}

// CheckLabel returns an error for a label that is evidently meant for weft, but that weft does not know. The error
// gives the right spelling if there is a similar label.
func CheckLabel(key string) error {
	if isOwnLabel(key) {
		return nil
	}
	if similar := similarLabel(key); similar != "" {
		return fmt.Errorf("unknown label %s: did you mean %s?", ShowKey(key), similar)
	}

	// The key has weft's prefix but resembles no label, so list all of them.
	if strings.HasPrefix(strings.ToLower(strings.TrimSpace(key)), "weft.") {
		var documented []string
		for _, l := range labels {
			if !l.undocumented {
				documented = append(documented, l.name)
			}
		}
		return fmt.Errorf("unknown label %s: weft supports %s", ShowKey(key), strings.Join(documented, ", "))
	}
	return nil
}

// ShowKey returns a label key for a message: shortened, and quoted unless it is plain text.
func ShowKey(key string) string {
	if len(key) > maxKeyLength {
		key = strings.ToValidUTF8(key[:maxKeyLength], "") + "…"
	}
	if quoted := strconv.Quote(key); key == "" || quoted[1:len(quoted)-1] != key || strings.Contains(key, " ") {
		return quoted
	}
	return key
}

// Resembles reports whether key is at most one typo away from label, apart from letter case and separators.
func Resembles(key, label string) bool { return editDistance(foldKey(key), foldKey(label)) <= 1 }

// similarLabel returns the label that key resembles most, or "".
func similarLabel(key string) (best string) {
	key = foldKey(key[:min(len(key), maxKeyLength)])
	// A match must be closer than this edit distance. Keys such as web.port and web.service belong to other programs,
	// so a key that does not start with "weft" may have only one typo.
	distanceLimit := 2
	if strings.HasPrefix(key, "weft") {
		distanceLimit = 3
	}

	for _, l := range labels {
		// The distance is at least the difference in length, which rules out most of Compose's labels.
		if max(len(key)-len(l.name), len(l.name)-len(key)) >= distanceLimit {
			continue
		}
		if d := editDistance(key, foldKey(l.name)); d < distanceLimit {
			best, distanceLimit = l.name, d
		}
	}
	if best != "" {
		return best
	}

	// The key may extend a label, as weft.allow-from does, or include its value.
	for _, l := range labels {
		if strings.HasPrefix(key, foldKey(l.name)) && len(l.name) > len(best) {
			best = l.name
		}
	}
	return best
}

// foldKey removes differences in letter case and separators.
func foldKey(key string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("-_/: ", r) {
			return '.'
		}
		return r
	}, strings.ToLower(strings.TrimSpace(key)))
}

// editDistance counts the insertions, deletions, substitutions and transpositions that turn a into b.
func editDistance(a, b string) int {
	// This is the optimal string alignment algorithm. In round i, row[j] is the distance between a[:i] and b[:j]. Only
	// the two previous rows are needed.
	var secondLast, last []int
	for i := range len(a) + 1 {
		row := make([]int, len(b)+1)
		for j := range row {
			switch {
			case i == 0 || j == 0:
				row[j] = i + j
			case a[i-1] == b[j-1]:
				row[j] = last[j-1]
			default:
				// The three terms are a substitution, a deletion and an insertion. The condition finds two swapped
				// characters.
				row[j] = 1 + min(last[j-1], last[j], row[j-1])
				if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
					row[j] = min(row[j], secondLast[j-2]+1)
				}
			}
		}
		secondLast, last = last, row
	}
	return last[len(b)]
}

// AddLabels adds the labels that concern weft, including misspelled ones, which the router reports. They replace
// earlier values, so callers add the most specific source last.
func (r *Request) AddLabels(all map[string]string) {
	for key, value := range all {
		if !IsLabel(key) && CheckLabel(key) == nil {
			continue
		}
		if r.Labels == nil {
			r.Labels = map[string]string{}
		}
		r.Labels[key] = value
	}
}
