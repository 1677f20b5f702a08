package attach

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"weft/host"
	"weft/router/internal/abridge"
)

// While the kernel refuses a filter table, package host leaves new interfaces unplugged: see host.Refusal. A caller
// that can take an error gets one. Any other container stays attached but disconnected, and Wire connects it later.

// applyAttached reconciles after a locked container's attachment has changed. If the kernel refuses the rules for its
// new addresses, it restores before, which may be nil, and the rules that were kept for the workload.
func (cs *Containers) applyAttached(
	ctx context.Context, t Spec, req Request, before *attachment, kept keptRule,
) (warnings []string, err error) {
	a, pass := cs.store.get(t.Key), cs.o.Pass
	if a != nil && a.isWorkload() {
		pass = cs.passLocal
	}
	wasHeld := cs.o.Host.Refusal().Holds(t.Key)
	warnings = pass(ctx)
	refusal := cs.o.Host.Refusal()
	added := before == nil || !before.running || (a != nil && len(a.Addrs) > len(before.Addrs))
	switch {
	case a == nil:
	case !refusal.Stale && !refusal.Holds(t.Key):
		if wasHeld { // Wire skips a locked container
			warnings = append(warnings, cs.rewireWarnings(t.Key)...)
		}
	case added:
		err = errors.Join(refusal.Undone(t.displayName()+" was not attached"), cs.undoAttach(t, before))
		if before == nil {
			err = errors.Join(err, cs.store.restoreRules(a.identity(), kept))
		}
		pass(context.WithoutCancel(ctx)) // the kernel may have refused only this container's rules
	case a.Access != before.Access || req.Allow != nil:
		err = refusal.Unenforced("the change to the access rules of " + t.displayName())
	case refusal.Holds(t.Key):
		err = refusal.Undone(t.displayName() + " stays disconnected")
	}
	return warnings, err
}

func (cs *Containers) rewireWarnings(key string) []string {
	if err := cs.rewire(key); err != nil {
		return []string{fmt.Sprintf("cannot connect %s yet: %v", cs.NameOf(key), err)}
	}
	return nil
}

// undoAttach restores the attachment of a locked container, which is nil if it had none, and its interface.
func (cs *Containers) undoAttach(t Spec, before *attachment) (err error) {
	if before != nil {
		err = cs.store.put(before)
	} else {
		err = cs.store.drop(t.Key)
		before = &attachment{Key: t.Key, NetNS: t.NetNS}
	}
	undo := cs.port(before)
	undo.NetNS = t.NetNS // the container may have restarted in the meantime
	return errors.Join(err, cs.o.Host.Detach(undo))
}

// keptRulesOf returns the rules that a new attachment of the workload would inherit. They are zero if there are none.
func (s *store) keptRulesOf(t Spec) (kept keptRule) {
	s.read(func(tx *storeTx) {
		kept = tx.kept.byID[(&attachment{Key: t.Key, Workload: t.workload}).identity()]
	})
	return kept
}

// restoreRules makes the result of keptRulesOf the kept rules of a workload again, by its identity.
func (s *store) restoreRules(id string, kept keptRule) error {
	if kept == (keptRule{}) {
		return s.forgetRules(id)
	}
	return s.writeErr(func(tx *storeTx) error {
		return tx.kept.change(func(all map[string]keptRule) { all[id] = kept })
	})
}

// followRefusal marks the running containers that a refusal keeps disconnected, so that shared names prefer other
// replicas. It returns an error that names them.
func (cs *Containers) followRefusal(as []*attachment, refusal host.Refusal) error {
	var names []string
	for _, a := range as {
		held := a.running && refusal.Holds(a.Key)
		if held {
			names = append(names, a.displayName())
		}
		if held != a.held {
			cs.store.mark(a, func(a *attachment) { a.held = held })
			cs.o.Poke()
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return fmt.Errorf("%w for these containers, so they are disconnected: %s",
		host.ErrRefused, abridge.List(names, 5, " and "))
}
