package workload

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// labels are the labels that weft reads. Package attach gives them their meaning.
var labels = []string{
	"weft.allow", "weft.balance", "weft.balance.affinity", "weft.service", "weft.port", "weft.txt",
	"weft.without-dns", "weft.hostname",
}

// maxKey is the length of a label key that is compared and shown, in bytes.
const maxKey = 80

// IsAllowLabel reports whether a label holds access rules. It disregards letter case and surrounding spaces,
// because ignoring such a label would leave the workload open.
func IsAllowLabel(key string) bool { return strings.EqualFold(strings.TrimSpace(key), labels[0]) }

func isOwnLabel(key string) bool {
	return slices.Contains(labels, key) || IsAllowLabel(key) || strings.HasPrefix(key, "weft.txt.")
}

// IsLabel reports whether weft reads or publishes a label.
func IsLabel(key string) bool {
	return isOwnLabel(key) || strings.HasPrefix(key, "traefik.") || strings.HasPrefix(key, "com.docker.compose.")
}

// CheckLabel returns an error for a label that is evidently meant for weft, but that weft does not know. The error
// gives the right spelling if there is a similar label.
func CheckLabel(key string) error {
	if isOwnLabel(key) {
		return nil
	}
	if meant := similarLabel(key); meant != "" {
		return fmt.Errorf("unknown label %s: did you mean %s?", ShowKey(key), meant)
	}
	if strings.HasPrefix(strings.ToLower(strings.TrimSpace(key)), "weft.") {
		documented := labels[:len(labels)-1]
		return fmt.Errorf("unknown label %s: weft supports %s", ShowKey(key), strings.Join(documented, ", "))
	}
	return nil
}

// ShowKey returns a label key for a message: shortened, and quoted unless it is plain text.
func ShowKey(key string) string {
	if len(key) > maxKey {
		key = strings.ToValidUTF8(key[:maxKey], "") + "…"
	}
	if quoted := strconv.Quote(key); key == "" || quoted[1:len(quoted)-1] != key || strings.Contains(key, " ") {
		return quoted
	}
	return key
}

// similarLabel returns the label that key resembles most, or "".
func similarLabel(key string) (best string) {
	key = fold(key[:min(len(key), maxKey)])
	least := 2 // web.port and web.service belong to other programs
	if strings.HasPrefix(key, "weft") {
		least = 3
	}
	for _, label := range labels {
		if d := distance(key, fold(label)); d < least {
			best, least = label, d
		}
	}
	if best != "" {
		return best
	}
	for _, label := range labels { // weft.allow-from, or a key that includes its value
		if strings.HasPrefix(key, fold(label)) && len(label) > len(best) {
			best = label
		}
	}
	return best
}

// fold removes differences in letter case and separators.
func fold(key string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("-_/: ", r) {
			return '.'
		}
		return r
	}, strings.ToLower(strings.TrimSpace(key)))
}

// distance counts the insertions, deletions, substitutions and transpositions that turn a into b.
func distance(a, b string) int {
	var before, last []int
	for i := range len(a) + 1 {
		row := make([]int, len(b)+1)
		for j := range row {
			switch {
			case i == 0 || j == 0:
				row[j] = i + j
			case a[i-1] == b[j-1]:
				row[j] = last[j-1]
			default:
				row[j] = 1 + min(last[j-1], last[j], row[j-1])
				if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
					row[j] = min(row[j], before[j-2]+1)
				}
			}
		}
		before, last = last, row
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
