package membership

import (
	"cmp"
	"log/slog"
	"net"
	"slices"

	"weft/mesh"
)

const (
	// maxTargets is the most that package mesh accepts.
	maxTargets = 256
	// maxWithOldTokens is the number of targets above which those of old tokens are dropped. It leaves room for
	// `weft connect`.
	maxWithOldTokens = 240
)

// limitTargets drops targets that have accumulated, because each launch with Options.Resume may bring a new token.
// Those of earlier tokens go first, and those that the operator has named go last. Options.Named always stay.
func (m *Membership) limitTargets(opts Options, chosen []string) {
	// Targets are compared with their ports, because the same host may be written with or without one.
	port := cmp.Or(opts.Port, mesh.DefaultPort)
	chosen = withPort(slices.Concat(chosen, opts.Named), port)
	for _, t := range m.Targets {
		// A token's endpoints have a port, so a target without one came from the operator. Releases up to 0.9.0
		// recorded no other sign of a target's origin.
		if _, _, err := net.SplitHostPort(t); err != nil {
			chosen = append(chosen, withPort([]string{t}, port)...)
		}
	}
	isChosen := func(t string) bool { return slices.Contains(chosen, withPort([]string{t}, port)[0]) }

	// Drop the targets of earlier tokens first, then the others that the operator has not named, and last the named
	// ones of earlier launches.
	current := slices.Concat(opts.Targets, m.InToken, m.Borrowed)
	m.dropTargets(maxWithOldTokens, func(t string) bool { return isChosen(t) || slices.Contains(current, t) })
	m.dropTargets(maxTargets, isChosen)
	if lost := m.dropTargets(maxTargets, func(t string) bool { return slices.Contains(opts.Named, t) }); len(lost) > 0 {
		cmp.Or(opts.Log, slog.Default()).Warn("forgetting stored targets, because there are too many",
			"targets", lost, "limit", maxTargets)
	}

	m.chosenTargets = slices.DeleteFunc(slices.Clone(m.Targets), func(t string) bool { return !isChosen(t) })
}

// dropTargets removes targets from the end, where the oldest are, until only limit remain or all are to be kept.
func (m *Membership) dropTargets(limit int, keep func(target string) bool) (dropped []string) {
	for i := len(m.Targets) - 1; i >= 0 && len(m.Targets) > limit; i-- {
		if !keep(m.Targets[i]) {
			dropped = append(dropped, m.Targets[i])
			m.Targets = slices.Delete(m.Targets, i, i+1)
		}
	}
	return dropped
}

// SaveChosen records that the operator has named some targets, so that they outlast those of tokens.
func SaveChosen(db mesh.Store, targets []string) error {
	values, err := db.Load(bucket)
	if err != nil {
		return err
	}
	chosen, err := loadList(values, keyChosen)
	if err != nil {
		return err
	}

	chosen = uniqueTargets(append(chosen, targets...))
	return db.Apply(bucket, map[string][]byte{keyChosen: encodeList(chosen)}, nil)
}
