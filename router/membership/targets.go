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

// limitTargets keeps m.Targets, the addresses to dial, within what package mesh accepts. They accumulate, because each
// launch with --resume may bring a token with further addresses. They are dropped in this order:
//
//  1. above maxWithOldTokens, those that only the tokens of earlier launches have brought
//  2. above maxTargets, the others that the operator has never typed
//  3. above maxTargets, those that the operator has typed, except on this command line (opts.Named)
//
// It sets m.chosenTargets to the typed targets that remain, which Commit stores for the next launch.
func (m *Membership) limitTargets(opts Options, stored savedState) {
	everTyped := slices.Concat(stored.chosenTargets, stored.namedHosts, opts.Named)
	typed := typedAmong(m.Targets, everTyped, cmp.Or(opts.Port, mesh.DefaultPort))
	isAutomatic := func(t string) bool { return !slices.Contains(typed, t) }

	// Step 1 spares what this launch has brought: by its arguments, its token, or the recovery file (m.Borrowed).
	// m.Targets was built from these lists, so the spelling is the same, here and in step 3.
	ofThisLaunch := slices.Concat(opts.Targets, m.InToken, m.Borrowed)
	m.dropTargets(maxWithOldTokens, func(t string) bool { return isAutomatic(t) && !slices.Contains(ofThisLaunch, t) })

	// Steps 2 and 3. Only the loss of a typed target is worth a warning.
	m.dropTargets(maxTargets, isAutomatic)
	lost := m.dropTargets(maxTargets, func(t string) bool { return !slices.Contains(opts.Named, t) })
	if len(lost) > 0 {
		cmp.Or(opts.Log, slog.Default()).Warn("forgetting stored targets, because there are too many",
			"targets", lost, "limit", maxTargets)
	}

	m.chosenTargets = slices.DeleteFunc(slices.Clone(m.Targets), isAutomatic)
}

// typedAmong returns the targets that came from the operator, who is known to have typed those in known. "host" and
// "host:port" count as the same target, because one launch may have written the port and another not.
func typedAmong(targets, known []string, port int) (typed []string) {
	// A token's endpoints have a port, so a target without one came from the operator too. Releases up to 0.9.0
	// recorded no other sign of a target's origin.
	for _, t := range targets {
		if _, _, err := net.SplitHostPort(t); err != nil {
			known = append(known, t)
		}
	}

	known = withPort(known, port)
	for i, addr := range withPort(targets, port) {
		if slices.Contains(known, addr) {
			typed = append(typed, targets[i])
		}
	}
	return typed
}

// dropTargets removes targets from the end, where the oldest are, until only limit remain or no more may be dropped.
func (m *Membership) dropTargets(limit int, mayDrop func(target string) bool) (dropped []string) {
	for i := len(m.Targets) - 1; i >= 0 && len(m.Targets) > limit; i-- {
		if mayDrop(m.Targets[i]) {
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
